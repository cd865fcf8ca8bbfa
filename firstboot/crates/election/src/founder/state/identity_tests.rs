use super::*;

#[test]
fn refusals_are_told_and_asked_again_after_growing_pauses() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.serve(0);
    network.add(90, |_| ());
    let mut times = Vec::new();
    let mut reported = Vec::new();
    while network.now < 600 * SECOND {
        network.run(SECOND / 10);
        for (_, output) in std::mem::take(&mut network.said) {
            if let Output::Asked(asking) = output {
                let refusal = Refusal {
                    to: asking.from,
                    echo: asking.nonce,
                    is_final: false,
                    reason: "full".into(),
                };
                let frame = network.machines[0].refuse(refusal, network.now);
                let events = network.machines[1].receive(&frame, network.now);
                let [Output::Refused(reason, pause)] = &events[..] else {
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
fn a_doubt_about_a_place_is_told_and_so_are_its_end_and_another_master() {
    let mut network = Wire::new();
    network.add(50, |_| ());
    network.serve(0);
    network.add(90, |_| ());
    network.machines[1].set_offered([10, 254, 1, 1].into());
    network.machines[1].set_master([10, 254, 1, 9].into());
    let mut reported = Vec::new();
    while network.now < 1300 * SECOND {
        network.run(SECOND / 10);
        for (_, output) in std::mem::take(&mut network.said) {
            let Output::Asked(asking) = output else {
                continue;
            };
            let to = asking.from;
            let echo = asking.nonce;
            let frame = if network.now < 300 * SECOND {
                let refusal = Refusal {
                    to,
                    echo,
                    is_final: false,
                    reason: "another port?".into(),
                };
                network.machines[0].refuse(refusal, network.now)
            } else {
                let offer = Offer {
                    to,
                    echo,
                    address: [10, 254, 1, 1].into(),
                    name: "n".into(),
                    master: [10, 254, 0, 1].into(),
                    host_key: "k".into(),
                    time: 0,
                };
                network.machines[0].offer(offer, network.now)
            };
            let now = network.now;
            reported.extend(network.machines[1].receive(&frame, now));
        }
    }
    let doubt = Output::Refused("another port?".into(), Duration::from_mins(10));
    assert_eq!(
        reported,
        [
            doubt,
            Output::Confirmed,
            Output::MasterMoved([10, 254, 0, 1].into())
        ],
        "and an identity that stays valid is not reported"
    );
    assert_eq!(network.phases()[1], Phase::Offered);
}
