/* Who is the Master, and when a guest may start on another node: a model of the election daemon.
 *
 * The voters are fixed here, and a node may request votes at any time, which includes all that the pre-vote allows: see voters.pml and progress.pml.
 * `ci/model/check` checks all its states, and that each of these defects breaks it:
 *   -DNOLEASE               the kernel closes nothing by itself
 *   -DGATE=3                the firewall closes after a vote is free again
 *   -DLATE                  the lease starts with the votes instead of the request, so a stalled daemon opens the firewall too late
 *   -DFORGET                a daemon that restarts votes again at once
 *   -DNODISK                a machine that restarts has forgotten in which term it voted
 *   -DALONE                 clients get in before another node has the new Master's metadata
 *   -DGUESTS -DNODOG        no watchdog
 *   -DGUESTS -DWAIT=4       the Master starts an unreachable node's guests too early
 * To read the trace of an error: `spin -t -DWHAT ci/model/master.pml`, in the directory that the check names.
 *
 * A tick of time may pass at any moment: a node that takes no step in between is stalled, hung, cut off or powered off. What is not
 * delivered is lost. Clocks differ: GATE, LEASE and DOG are as long as the slowest clock makes them, PROMISE and WAIT as short as the
 * fastest one does.
 */
#ifndef GATE
#define GATE 2                          /* the firewall closes this long after the vote request */
#endif
#ifndef PROMISE
#define PROMISE 2                       /* a vote is free again this long after it was given: never less than GATE */
#endif
#ifndef TERMS
#define TERMS 3                        /* how many terms are explored */
#endif

#define down(timer) timer = (timer > 0 -> timer - 1 : 0)

#ifndef GUESTS
/* ------------------------------------ the Master: three nodes, two votes are a majority ------------------------------------ */
typedef Node {
	byte voted_term, to;                      /* on disk: the last term it voted in, and for whom (node + 1) */
	byte promise;                       /* until its vote is free for another node */
	byte asked;                         /* what is left of the lease timer that it started before its request */
	byte got;                           /* whose vote came (node + 1): with its own one a majority */
	byte gate;                          /* what is left of the lease in the kernel: above 0 clients reach its metadata server */
	bool runs;                          /* its metadata server runs, with the metadata of the term `voted_term` */
	byte data                           /* on disk: the term whose metadata it has, as Master or by its metalogger */
}
Node n[3];
byte last, written;                     /* only for the assertions: who was Master last (node + 1), and the last term that took a client's write */

#define FREE(j, i) (n[j].promise == 0 || n[j].to == i + 1)      /* j may vote for i */

inline give(j, i, term) { n[j].voted_term = term; n[j].to = i + 1; n[j].promise = PROMISE }

/* The daemon restarts a lease timer in the kernel, votes for itself, and requests the others' votes. */
inline ask(i) {
	if :: n[i].to == i + 1 -> give(i, i, n[i].voted_term) :: else -> give(i, i, n[i].voted_term + 1) fi;
	n[i].asked = GATE; n[i].got = 0;
	printf("node %d asks for term %d\n", i, n[i].voted_term)
}

/* Node j hears it and answers. `heard`: the answer arrives. Within one term a vote moves only to a node that has won it. */
inline vote(i, j, heard) {
	if
	:: n[i].voted_term > n[j].voted_term || (n[i].voted_term == n[j].voted_term && (n[j].to == i + 1 || n[i].runs)) ->
		if
		:: FREE(j, i) ->
			give(j, i, n[i].voted_term);
			n[j].asked = 0; n[j].got = 0; n[j].runs = false;         /* if it was Master, or asked, that is over */
			n[i].got = (heard -> j + 1 : n[i].got);
			printf("node %d votes for node %d in term %d, which hears it: %d\n", j, i, n[i].voted_term, heard)
		:: else
		fi
	:: else ->                          /* j knows a later term. Unless i still has a majority, i must take over again, in a later one. */
		if :: heard && n[i].gate == 0 && n[i].got == 0 -> n[i].voted_term = n[j].voted_term + 1; n[i].got = 0; n[i].runs = false :: else fi
	fi
}

/* With a majority, the daemon grants the lease whose timer it started before the request. */
inline open(i) {
#ifdef LATE
	n[i].gate = GATE;
#else
	n[i].gate = n[i].asked;
#endif
	if
	:: n[i].runs -> assert(last == i + 1)              /* it keeps its metadata: nobody was Master since */
	:: else ->                                         /* it fetches the newest of its majority, and nothing is missing there */
		assert(n[i].data >= written || n[n[i].got - 1].data >= written);
		n[i].data = n[i].voted_term; n[i].runs = true
	fi;
	last = i + 1;
	n[i].asked = 0; n[i].got = 0;
	printf("node %d is Master of term %d for %d ticks\n", i, n[i].voted_term, n[i].gate)
}

/* Node j's metalogger has fetched the new Master's metadata. Only then do clients get in. */
inline follow(i, j) { n[j].data = n[i].voted_term; printf("node %d has the metadata of term %d\n", j, n[i].voted_term) }
#define SERVES(i) (n[i].gate > 0 && n[i].runs)
#ifdef ALONE
#define WRITABLE(i, j) SERVES(i)
#else
#define WRITABLE(i, j) (SERVES(i) && n[j].data == n[i].voted_term)
#endif

/* The daemon restarts, or the whole server does. */
inline restart(i, machine) {
	n[i].asked = 0; n[i].got = 0;
	n[i].promise = PROMISE;                            /* as if it had voted just now */
#ifdef FORGET
	n[i].promise = 0;
#endif
	if
	:: machine ->
		n[i].gate = 0; n[i].runs = false;
#ifdef NODISK
		n[i].voted_term = 0; n[i].to = 0
#endif
	:: else
	fi;
	printf("node %d restarts, the whole machine: %d\n", i, machine)
}

inline tick() {
	printf("a tick\n");
	for (k : 0 .. 2) {
		down(n[k].promise); down(n[k].asked);
#ifndef NOLEASE
		down(n[k].gate);
#endif
#ifndef LATE
		n[k].got = (n[k].asked > 0 -> n[k].got : 0)    /* an expired timer grants nothing */
#endif
	}
	k = 0
}

/* From now on i and j stay connected, and VRRP has given i the VIP: it must be Master soon. */
inline calm(i, j) {
	do
	:: n[i].gate > 0 -> break
	:: else ->
		assert(age <= PROMISE);
		if :: FREE(i, i) -> ask(i); vote(i, j, true); if :: n[i].got == 0 -> vote(i, j, true) :: else fi :: else fi;
		if :: n[i].got > 0 -> open(i) :: else -> tick(); age++ fi
	od;
	for (k : 0 .. 2) {                                 /* merges all successful final states */
		n[k].voted_term = 0; n[k].to = 0; n[k].promise = 0; n[k].asked = 0; n[k].got = 0; n[k].gate = 0; n[k].runs = false; n[k].data = 0
	}
	k = 0; age = 0; last = 0; written = 0
}

#define VOTE(i, j) \
	:: d_step { n[i].asked > 0 && n[i].voted_term < TERMS -> vote(i, j, true) } \
	:: d_step { n[i].asked > 0 && n[i].voted_term < TERMS -> vote(i, j, false) }
#define NODE(i, j, k) \
	:: d_step { FREE(i, i) && n[i].voted_term < TERMS -> ask(i) } \
	:: d_step { FREE(i, i) && n[i].voted_term < TERMS && !n[i].runs && n[i].to == i + 1 -> n[i].to = 0; ask(i) } \
	VOTE(i, j) VOTE(i, k) \
	:: d_step { n[i].got > 0 -> open(i) } \
	:: d_step { SERVES(i) -> follow(i, j) } :: d_step { SERVES(i) -> follow(i, k) } \
	:: d_step { WRITABLE(i, j) || WRITABLE(i, k) -> written = n[i].voted_term; printf("node %d takes a client's write\n", i) } \
	:: d_step { restart(i, false) } \
	:: d_step { restart(i, true) }

active proctype nodes() {
	byte k, age;
	do
	NODE(0, 1, 2) NODE(1, 0, 2) NODE(2, 0, 1)
	:: d_step { tick() }
	:: (n[0].gate > 0) + (n[1].gate > 0) + (n[2].gate > 0) > 1 -> assert(false)     /* two that accept writes */
#ifdef SOON
	:: d_step { calm(0, 1) } :: d_step { calm(1, 2) } :: d_step { calm(2, 0) } :: d_step { calm(1, 0) } :: d_step { calm(2, 1) } :: d_step { calm(0, 2) }
#endif
	od
}
#else
/* ------------------ a guest: this needs only what is proved above, that there is one Master at a time ------------------ */
#ifndef HOSTS
#define HOSTS 2
#endif
#ifndef LEASE
#define LEASE 2                          /* the guest lease: it lasts this long from the heartbeat whose nonce the Master echoes */
#endif
#ifndef DOG
#define DOG 2                           /* the watchdog resets a node whose daemon has not fed it for this long */
#endif
#ifndef WAIT
#define WAIT (LEASE + 3 * DOG)           /* after this, an unreachable host runs no guest */
#endif

mtype = { none, runs, frozen, renew, start, freeze }
typedef Host {
	mtype guest = none;
	byte timer;                         /* what is left of the lease timer that began with its last heartbeat */
	bool asks;                          /* the current Master has received that heartbeat */
	mtype grant = none;                  /* the Master's grant: continue, or start (which also thaws) */
	byte lease;                          /* what is left of the guest lease */
	mtype decided = none;                /* what the daemon has decided, and does some time later */
	byte watchdog;                           /* until the watchdog resets the node; 0: the daemon has not started */
	bool again;                         /* a new daemon, which has done nothing yet */
	byte may                            /* how long, in the Master's view, this host may still run the guest */
}
Host h[HOSTS];

inline off(i) {
	h[i].guest = none; h[i].timer = 0; h[i].asks = false; h[i].grant = none; h[i].lease = 0; h[i].decided = none; h[i].watchdog = 0; h[i].again = false
}

inline act(i) {
	if
	:: h[i].decided == start -> h[i].guest = runs
	:: h[i].decided == freeze && h[i].guest == runs -> h[i].guest = frozen
	:: else
	fi;
	h[i].decided = none; h[i].again = false; h[i].watchdog = DOG;
	printf("host %d: %e, and feeds the watchdog\n", i, h[i].guest)
}

inline pass() {
	printf("a tick\n");
	for (k : 0 .. HOSTS - 1) {
		down(h[k].timer); down(h[k].lease); down(h[k].may);
#ifndef NODOG
		if :: h[k].watchdog == 1 -> off(k); printf("host %d is restarted by its kernel\n", k) :: else -> down(h[k].watchdog) fi
#endif
	}
	k = 0
}

#define HOST(i, others) \
	/* the host sends a heartbeat, which makes older grants void */ \
	:: d_step { h[i].decided == none -> h[i].timer = LEASE; h[i].asks = true; h[i].grant = none; \
		h[i].may = (h[i].guest == none -> 0 : WAIT); printf("host %d tells the Master: %e\n", i, h[i].guest) } \
	/* the Master answers */ \
	:: d_step { h[i].asks -> h[i].asks = false; h[i].grant = renew } \
	:: d_step { h[i].asks && (others) == 0 -> h[i].asks = false; h[i].grant = start; h[i].may = WAIT; printf("host %d may start it\n", i) } \
	/* there is no Master, and a majority says that its votes are free; the next Master waits its full time */ \
	:: d_step { h[i].decided == none -> h[i].timer = LEASE; h[i].grant = renew; \
		for (k : 0 .. HOSTS - 1) { h[k].may = WAIT; h[k].asks = false }; k = 0; printf("host %d hears that there is no Master\n", i) } \
	/* the daemon decides, and acts */ \
	:: d_step { h[i].decided == none && h[i].grant == start && h[i].timer > 0 && h[i].watchdog > 0 -> h[i].lease = h[i].timer; h[i].grant = none; h[i].decided = start } \
	:: d_step { h[i].decided == none && h[i].grant == renew && h[i].lease > 0 && h[i].timer > 0 -> h[i].lease = h[i].timer; h[i].grant = none } \
	:: d_step { h[i].decided == none -> h[i].decided = (h[i].lease > 0 || h[i].guest == none -> renew : freeze) } \
	:: d_step { h[i].decided != none -> act(i) } \
	/* the daemon is killed, which restarts softdog's timer; the power fails */ \
	:: d_step { h[i].watchdog > 0 && !h[i].again -> h[i].again = true; h[i].decided = none; h[i].grant = none; h[i].asks = false; h[i].watchdog = DOG; \
		printf("host %d: the daemon is killed\n", i) } \
	:: d_step { off(i) }

active proctype hosts() {
	byte k;
	do
#if HOSTS == 2
	HOST(0, h[1].may) HOST(1, h[0].may)
	:: d_step { h[0].may = WAIT; h[1].may = WAIT; h[0].asks = false; h[1].asks = false; printf("another Master\n") }
	:: h[0].guest == runs && h[1].guest == runs -> assert(false)                     /* it runs twice */
#else
	HOST(0, h[1].may + h[2].may) HOST(1, h[0].may + h[2].may) HOST(2, h[0].may + h[1].may)
	:: d_step { h[0].may = WAIT; h[1].may = WAIT; h[2].may = WAIT; h[0].asks = false; h[1].asks = false; h[2].asks = false }
	:: (h[0].guest == runs) + (h[1].guest == runs) + (h[2].guest == runs) > 1 -> assert(false)
#endif
	:: d_step { pass() }
	od
}
#endif
