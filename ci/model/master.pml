/* Who is the Master, and when a guest may start on another node: a model of firstboot/src/master/guard.
 *
 * The voters are fixed here, and a node may ask at any time, which includes all that the pre-vote allows: see voters.pml and progress.pml.
 * `ci/model/check` looks at all its states, and that each of these defects breaks it:
 *   -DNOLEASE               the kernel closes nothing by itself
 *   -DGATE=3                it closes later than a vote is free
 *   -DLATE                  the term begins with the answers and not before the question: a stalled guard opens a stale gate
 *   -DFORGET                a guard that restarts votes again at once
 *   -DNODISK                a machine that restarts has forgotten in which reign it voted
 *   -DALONE                 clients get in before another node has the new Master's metadata
 *   -DGUESTS -DNODOG        no watchdog
 *   -DGUESTS -DWAIT=4       the Master starts a silent node's guests too early
 * To read the way to an error: `spin -t -DWHAT ci/model/master.pml`, in the folder that the check names.
 *
 * Time goes on in ticks, at any moment: a node that takes no step in between is stalled, hung, cut off or switched off. What is not
 * delivered is lost. Clocks differ: GATE, LIFE and DOG are as long as the slowest clock makes them, PROMISE and WAIT as short as the
 * fastest one does.
 */
#ifndef GATE
#define GATE 2                          /* the kernel's gate closes so long after the guard began to ask */
#endif
#ifndef PROMISE
#define PROMISE 2                       /* a vote is free again so long after it was given: never less than GATE */
#endif
#ifndef REIGNS
#define REIGNS 3                        /* how many are looked at */
#endif

#define down(timer) timer = (timer > 0 -> timer - 1 : 0)

#ifndef GUESTS
/* ------------------------------------ the role: three nodes, two votes are a majority ------------------------------------ */
typedef Node {
	byte seen, to;                      /* on disk: the last reign it voted in, and for whom (node + 1) */
	byte promise;                       /* until its vote is free for another node */
	byte asked;                         /* what is left of the term that began before it asked */
	byte got;                           /* whose vote came (node + 1): with its own one a majority */
	byte gate;                          /* what is left of the term in the kernel: above 0 its metadata server is heard */
	bool runs;                          /* its metadata server runs, with the metadata of the reign `seen` */
	byte data                           /* on disk: the reign whose metadata it has, as Master or by its metalogger */
}
Node n[3];
byte last, written;                     /* only to judge by: who was Master last (node + 1), and the last reign that took a client's write */

#define FREE(j, i) (n[j].promise == 0 || n[j].to == i + 1)      /* j may vote for i */

inline give(j, i, reign) { n[j].seen = reign; n[j].to = i + 1; n[j].promise = PROMISE }

/* The guard stamps a slot of the kernel, votes for itself, and asks the others. */
inline ask(i) {
	if :: n[i].to == i + 1 -> give(i, i, n[i].seen) :: else -> give(i, i, n[i].seen + 1) fi;
	n[i].asked = GATE; n[i].got = 0;
	printf("node %d asks for reign %d\n", i, n[i].seen)
}

/* Node j hears it and answers. `heard`: the answer arrives. Within one reign a vote moves only to a node that has won it. */
inline vote(i, j, heard) {
	if
	:: n[i].seen > n[j].seen || (n[i].seen == n[j].seen && (n[j].to == i + 1 || n[i].runs)) ->
		if
		:: FREE(j, i) ->
			give(j, i, n[i].seen);
			n[j].asked = 0; n[j].got = 0; n[j].runs = false;         /* if it was Master, or asked, that is over */
			n[i].got = (heard -> j + 1 : n[i].got);
			printf("node %d votes for node %d in reign %d, which hears it: %d\n", j, i, n[i].seen, heard)
		:: else
		fi
	:: else ->                          /* another reign was since. Unless a majority still votes for it, it takes over anew, in a later one. */
		if :: heard && n[i].gate == 0 && n[i].got == 0 -> n[i].seen = n[j].seen + 1; n[i].got = 0; n[i].runs = false :: else fi
	fi
}

/* With a majority the guard tells the kernel that the stamp of this question is good. */
inline open(i) {
#ifdef LATE
	n[i].gate = GATE;
#else
	n[i].gate = n[i].asked;
#endif
	if
	:: n[i].runs -> assert(last == i + 1)              /* it goes on with its metadata: nobody was Master since */
	:: else ->                                         /* it fetches the newest of its majority, and nothing is missing there */
		assert(n[i].data >= written || n[n[i].got - 1].data >= written);
		n[i].data = n[i].seen; n[i].runs = true
	fi;
	last = i + 1;
	n[i].asked = 0; n[i].got = 0;
	printf("node %d is Master of reign %d for %d ticks\n", i, n[i].seen, n[i].gate)
}

/* Node j's metalogger has fetched the new Master's metadata. Only then do clients get in. */
inline follow(i, j) { n[j].data = n[i].seen; printf("node %d has the metadata of reign %d\n", j, n[i].seen) }
#define SERVES(i) (n[i].gate > 0 && n[i].runs)
#ifdef ALONE
#define WRITABLE(i, j) SERVES(i)
#else
#define WRITABLE(i, j) (SERVES(i) && n[j].data == n[i].seen)
#endif

/* The guard begins anew, or the whole machine does. */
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
		n[i].seen = 0; n[i].to = 0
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
		n[k].got = (n[k].asked > 0 -> n[k].got : 0)    /* such a stamp opens nothing */
#endif
	}
	k = 0
}

/* From now on i and j stay connected, and VRRP has given i the address: it must be Master soon. */
inline calm(i, j) {
	do
	:: n[i].gate > 0 -> break
	:: else ->
		assert(age <= PROMISE);
		if :: FREE(i, i) -> ask(i); vote(i, j, true); if :: n[i].got == 0 -> vote(i, j, true) :: else fi :: else fi;
		if :: n[i].got > 0 -> open(i) :: else -> tick(); age++ fi
	od;
	for (k : 0 .. 2) {                                 /* all good ends are one */
		n[k].seen = 0; n[k].to = 0; n[k].promise = 0; n[k].asked = 0; n[k].got = 0; n[k].gate = 0; n[k].runs = false; n[k].data = 0
	}
	k = 0; age = 0; last = 0; written = 0
}

#define VOTE(i, j) \
	:: d_step { n[i].asked > 0 && n[i].seen < REIGNS -> vote(i, j, true) } \
	:: d_step { n[i].asked > 0 && n[i].seen < REIGNS -> vote(i, j, false) }
#define NODE(i, j, k) \
	:: d_step { FREE(i, i) && n[i].seen < REIGNS -> ask(i) } \
	:: d_step { FREE(i, i) && n[i].seen < REIGNS && !n[i].runs && n[i].to == i + 1 -> n[i].to = 0; ask(i) } \
	VOTE(i, j) VOTE(i, k) \
	:: d_step { n[i].got > 0 -> open(i) } \
	:: d_step { SERVES(i) -> follow(i, j) } :: d_step { SERVES(i) -> follow(i, k) } \
	:: d_step { WRITABLE(i, j) || WRITABLE(i, k) -> written = n[i].seen; printf("node %d takes a client's write\n", i) } \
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
/* ------------------ a guest: of the role it needs only what is proved above, that there is one Master at a time ------------------ */
#ifndef HOSTS
#define HOSTS 2
#endif
#ifndef LIFE
#define LIFE 2                          /* a host's guest may go on so long after the host drew the number that the Master repeats */
#endif
#ifndef DOG
#define DOG 2                           /* the kernel restarts a machine whose guard was silent for so long */
#endif
#ifndef WAIT
#define WAIT (LIFE + 3 * DOG)           /* after which a silent host runs nothing any more */
#endif

mtype = { none, runs, frozen, goon, start, freeze }
typedef Host {
	mtype guest = none;
	byte drawn;                         /* what is left of the term that began with its last number */
	bool asks;                          /* the Master of today has that number, and what the host runs */
	mtype word = none;                  /* the Master's answer: go on, or start (also a frozen one) */
	byte life;                          /* how long its guest may go on */
	mtype looked = none;                /* the guard has looked at that, and acts on it some time later */
	byte dog;                           /* until the kernel restarts the machine; 0: the guard has not begun */
	bool again;                         /* a new guard, which has done nothing yet */
	byte may                            /* the Master's book: so long this host may still run the guest */
}
Host h[HOSTS];

inline off(i) {
	h[i].guest = none; h[i].drawn = 0; h[i].asks = false; h[i].word = none; h[i].life = 0; h[i].looked = none; h[i].dog = 0; h[i].again = false
}

inline act(i) {
	if
	:: h[i].looked == start -> h[i].guest = runs
	:: h[i].looked == freeze && h[i].guest == runs -> h[i].guest = frozen
	:: else
	fi;
	h[i].looked = none; h[i].again = false; h[i].dog = DOG;
	printf("host %d: %e, and feeds the dog\n", i, h[i].guest)
}

inline pass() {
	printf("a tick\n");
	for (k : 0 .. HOSTS - 1) {
		down(h[k].drawn); down(h[k].life); down(h[k].may);
#ifndef NODOG
		if :: h[k].dog == 1 -> off(k); printf("host %d is restarted by its kernel\n", k) :: else -> down(h[k].dog) fi
#endif
	}
	k = 0
}

#define HOST(i, others) \
	/* it says what it runs; an older word is worth nothing from now on */ \
	:: d_step { h[i].looked == none -> h[i].drawn = LIFE; h[i].asks = true; h[i].word = none; \
		h[i].may = (h[i].guest == none -> 0 : WAIT); printf("host %d tells the Master: %e\n", i, h[i].guest) } \
	/* the Master answers */ \
	:: d_step { h[i].asks -> h[i].asks = false; h[i].word = goon } \
	:: d_step { h[i].asks && (others) == 0 -> h[i].asks = false; h[i].word = start; h[i].may = WAIT; printf("host %d may start it\n", i) } \
	/* there is no Master, and a majority says that its votes are free; the next Master waits anew */ \
	:: d_step { h[i].looked == none -> h[i].drawn = LIFE; h[i].word = goon; \
		for (k : 0 .. HOSTS - 1) { h[k].may = WAIT; h[k].asks = false }; k = 0; printf("host %d hears that there is no Master\n", i) } \
	/* the guard looks, and acts */ \
	:: d_step { h[i].looked == none && h[i].word == start && h[i].drawn > 0 && h[i].dog > 0 -> h[i].life = h[i].drawn; h[i].word = none; h[i].looked = start } \
	:: d_step { h[i].looked == none && h[i].word == goon && h[i].life > 0 && h[i].drawn > 0 -> h[i].life = h[i].drawn; h[i].word = none } \
	:: d_step { h[i].looked == none -> h[i].looked = (h[i].life > 0 || h[i].guest == none -> goon : freeze) } \
	:: d_step { h[i].looked != none -> act(i) } \
	/* the guard is killed, which starts softdog's term anew; the power fails */ \
	:: d_step { h[i].dog > 0 && !h[i].again -> h[i].again = true; h[i].looked = none; h[i].word = none; h[i].asks = false; h[i].dog = DOG; \
		printf("host %d: the guard is killed\n", i) } \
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
