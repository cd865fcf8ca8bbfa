use super::*;

#[test]
fn refusals_are_reported_and_the_request_is_repeated_after_growing_pauses() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |_| ());
    let mut times = Vec::new();
    let mut reported = Vec::new();
    while network.now < 600 * SECOND {
        network.run(SECOND / 10);
        for (_, event) in std::mem::take(&mut network.events) {
            if let DiscoveryEvent::IdentityRequested(pending) = event {
                let refusal = IdentityRefusal {
                    to: pending.from,
                    echo: pending.nonce,
                    is_final: false,
                    reason: "full".into(),
                };
                let frame = network.servers[0].refuse(refusal, network.now);
                let events = network.servers[1].receive(&frame, network.now);
                let [DiscoveryEvent::Refused(reason, _, pause)] = &events[..] else {
                    panic!("{events:?}")
                };
                assert_eq!(reason, "full");
                reported.push(pause.as_secs());
                times.push(network.now);
            }
        }
    }
    let pauses: Vec<u64> = times
        .windows(2)
        .map(|pair| pair[1].saturating_sub(pair[0]).as_secs())
        .collect();
    assert!(
        pauses.len() >= 4 && pauses.windows(2).all(|pair| pair[1] > pair[0] * 3 / 2),
        "{pauses:?}"
    );
    assert!((15..20).contains(&pauses[0]), "{pauses:?}");
    assert_eq!(reported[..4], [15, 30, 60, 120]);
}

#[test]
fn a_refused_identity_its_confirmation_and_a_new_master_are_reported() {
    let mut network = TestNetwork::new();
    network.power_on(50, |_| ());
    network.serve(0);
    network.power_on(90, |_| ());
    network.servers[1].set_offered([10, 254, 1, 1].into());
    network.servers[1].set_master([10, 254, 1, 9].into());
    let mut reported = Vec::new();
    while network.now < 1300 * SECOND {
        network.run(SECOND / 10);
        for (_, event) in std::mem::take(&mut network.events) {
            let DiscoveryEvent::IdentityRequested(pending) = event else {
                continue;
            };
            let to = pending.from;
            let echo = pending.nonce;
            let frame = if network.now < 300 * SECOND {
                let refusal = IdentityRefusal {
                    to,
                    echo,
                    is_final: false,
                    reason: "another port?".into(),
                };
                network.servers[0].refuse(refusal, network.now)
            } else {
                let offer = IdentityOffer {
                    to,
                    echo,
                    address: [10, 254, 1, 1].into(),
                    name: "n".into(),
                    master: [10, 254, 0, 1].into(),
                    host_key: "k".into(),
                    time: 0,
                };
                network.servers[0].offer(offer, network.now)
            };
            let now = network.now;
            reported.extend(network.servers[1].receive(&frame, now));
        }
    }
    let cause = crate::founder::refusal::RefusalCause::Other;
    let refused = DiscoveryEvent::Refused("another port?".into(), cause, Duration::from_mins(10));
    assert_eq!(
        reported,
        [
            refused,
            DiscoveryEvent::Confirmed,
            DiscoveryEvent::MasterMoved([10, 254, 0, 1].into())
        ],
        "and an identity that stays valid is not reported"
    );
    assert_eq!(network.phases()[1], DiscoveryPhase::Offered);
}
