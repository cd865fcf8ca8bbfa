/* Never two Masters while the voter set changes: a model of voter_set.rs and participant.rs in firstboot/crates/election/src/master.
 *
 * Three nodes, of which the founder (node 0) may count twice. With -DPAIR there are two, which lose power, boot and are promoted.
 * `ci/model/check` checks all states, and that each of these defects breaks the model:
 *   -DJUMP                  one change adds or takes two votes
 *   -DHASTY                 the Master makes the next change before a majority has voted under the last one
 *   -DUNCONFIRMED           a new Master changes the set before it has had it confirmed in its own term
 *   -DOUTDATED              a node votes for one whose set is older than its own
 *   -DPAIR -DNOBOOTWAIT     a node that is a majority by itself does not wait after a boot
 *
 * The model has no clock. master.pml shows that a lease ends before any vote on which it rests is free again, so here a vote
 * can move at any moment, and ends that lease when it does.
 */
#ifdef PAIR
#define NODES 2
#else
#define NODES 3
#endif
#ifndef TERMS
#define TERMS 4                         /* how many terms are explored */
#endif
#ifndef CHANGES
#define CHANGES 2                       /* and how many changes of the voters */
#endif
#define LEAP 10                         /* `cias promote --alone` skips more terms than the others can have begun */

typedef Node {
	byte term, to;                      /* on disk: the last term it voted in, and for whom */
	byte weight[3];                     /* on disk: its voter set, */
	byte written, serial;               /* the term that wrote this set, and the number of sets before it */
	byte got;                           /* a bit for each node that has answered its last vote request */
	byte lease;                         /* a bit for each vote on which its lease rests; 0 without a lease */
	bool has_won;                       /* it has had a majority in this term */
	bool is_confirmed;                  /* and under this voter set */
	bool is_off, is_waiting             /* it has no power; it has booted, and has heard nobody since */
}
Node n[3];
byte changes;
bool was_promoted;

#define BIT(i) (1 << (i))
#define VOTES(i, set) (((set) & 1) * n[i].weight[0] + ((set) >> 1 & 1) * n[i].weight[1] + ((set) >> 2 & 1) * n[i].weight[2])
#define MAJORITY(i, set) (2 * VOTES(i, set) > VOTES(i, 7))
#define NEWER(i, j) (n[i].written > n[j].written || n[i].written == n[j].written && n[i].serial > n[j].serial)
#define LAST_TERM(i) (n[i].term >= LEAP -> LEAP + TERMS : TERMS)

#ifdef NOBOOTWAIT
#define MAY_ASK(i) (!n[i].is_off && n[i].weight[i] > 0)
#else
#define MAY_ASK(i) (!n[i].is_off && n[i].weight[i] > 0 && !(n[i].is_waiting && MAJORITY(i, BIT(i))))
#endif

/* Node j votes for node i. Whatever rested on its last vote is over. */
inline give(j, i, new_term) {
	if
	:: n[j].to != i || n[j].term != new_term ->
		k = n[j].to;
		n[k].lease = (n[k].lease & BIT(j) -> 0 : n[k].lease);
		n[k].got = (n[k].got & BIT(j) -> 0 : n[k].got);
		n[j].term = new_term; n[j].to = i; n[j].has_won = false; n[j].is_confirmed = false;
		k = 0
	:: else
	fi
}

inline count(i) {
	if
	:: MAJORITY(i, n[i].got) ->
		n[i].lease = n[i].got; n[i].got = 0; n[i].has_won = true; n[i].is_confirmed = true;
		printf("node %d is Master in term %d\n", i, n[i].term)
	:: else
	fi
}

inline ask(i) { n[i].got = BIT(i); printf("node %d asks for term %d\n", i, n[i].term); count(i) }

inline campaign(i, new_term) { give(i, i, new_term); ask(i) }

/* Each message carries the sender's voter set, and the newer one counts. */
inline hear(j, i) {
	n[j].is_waiting = false;
	if
	:: NEWER(i, j) ->
		n[j].weight[0] = n[i].weight[0]; n[j].weight[1] = n[i].weight[1]; n[j].weight[2] = n[i].weight[2];
		n[j].written = n[i].written; n[j].serial = n[i].serial;
		n[j].got = 0; n[j].is_confirmed = false;
		printf("node %d takes the voter set of node %d\n", j, i)
	:: else
	fi
}

/* Within one term a vote moves only to a node that has won it. */
#define TERM_FITS(j, i) (n[i].term > n[j].term || n[i].term == n[j].term && (n[j].to == i || n[i].has_won))
#ifdef OUTDATED
#define MAY_VOTE(j, i) TERM_FITS(j, i)
#else
#define MAY_VOTE(j, i) (TERM_FITS(j, i) && !NEWER(j, i))
#endif

inline vote(j, i) {
	hear(j, i); give(j, i, n[i].term);
	printf("node %d votes for node %d\n", j, i);
	n[i].got = n[i].got | BIT(j); count(i)
}

inline write_set(i) {
	n[i].written = n[i].term; n[i].serial++; n[i].got = 0; n[i].is_confirmed = false;
	printf("node %d writes the votes %d %d %d\n", i, n[i].weight[0], n[i].weight[1], n[i].weight[2])
}

#if defined(HASTY)
#define MAY_CHANGE(i) (n[i].lease && n[i].written == n[i].term)
#elif defined(UNCONFIRMED)
#define MAY_CHANGE(i) (n[i].lease && n[i].is_confirmed)
#else
#define MAY_CHANGE(i) (n[i].lease && n[i].is_confirmed && n[i].written == n[i].term)
#endif

#ifdef JUMP
#define STEP 2
#else
#define STEP 1
#endif

/* Node i gives node j a vote more or less. It never takes its own last one. */
#define CHANGE(i, j) \
	:: d_step { MAY_CHANGE(i) && changes < CHANGES && j < NODES && n[i].weight[j] < (j == 0 -> 2 : 1) -> \
		n[i].weight[j] = n[i].weight[j] + STEP; changes++; write_set(i) } \
	:: d_step { MAY_CHANGE(i) && changes < CHANGES && n[i].weight[j] >= STEP + (i == j) -> \
		n[i].weight[j] = n[i].weight[j] - STEP; changes++; write_set(i) }

#define PEER(i, j) \
	:: d_step { !n[i].is_off && !n[j].is_off && (NEWER(i, j) || n[j].is_waiting) -> hear(j, i) } \
	:: d_step { n[i].got && !(n[i].got & BIT(j)) && !n[j].is_off && MAY_VOTE(j, i) -> vote(j, i) } \
	CHANGE(i, j)

#define NODE(i) \
	:: d_step { MAY_ASK(i) && !n[i].lease && n[i].term + 1 <= LAST_TERM(i) -> t = n[i].term + 1; campaign(i, t); t = 0 } \
	:: d_step { MAY_ASK(i) && !n[i].lease && n[i].term + 2 <= LAST_TERM(i) -> t = n[i].term + 2; campaign(i, t); t = 0 } \
	:: d_step { MAY_ASK(i) && n[i].has_won && !n[i].got -> ask(i) } \
	:: d_step { n[i].lease && n[i].is_confirmed && n[i].written < n[i].term -> write_set(i) } \
	CHANGE(i, i)

/* The administrator promotes a node only while the other one is really off. */
#define POWER(i, j) \
	:: d_step { !n[i].is_off -> n[i].is_off = true; n[i].lease = 0; n[i].got = 0; n[i].has_won = false; n[i].is_confirmed = false; \
		printf("node %d loses power\n", i) } \
	:: d_step { n[i].is_off -> n[i].is_off = false; n[i].is_waiting = true; printf("node %d boots\n", i) } \
	:: d_step { !was_promoted && !n[i].is_off && n[j].is_off && !n[i].lease -> \
		was_promoted = true; n[i].is_waiting = false; give(i, i, LEAP); n[i].weight[i] = 1; n[i].weight[j] = 0; \
		printf("cias promote --alone on node %d\n", i); write_set(i) }

active proctype nodes() {
	byte k, t, founder, third;

	/* Node 0 is the Master of term 1, and all know the voter set. */
#ifdef PAIR
	founder = 2;
#else
	if :: founder = 1; third = 1 :: founder = 2; third = 0 :: founder = 2; third = 1 fi;
#endif
	d_step {
		for (k : 0 .. 2) {
			n[k].term = 1; n[k].written = 1; n[k].weight[0] = founder; n[k].weight[1] = 1; n[k].weight[2] = third
		}
		n[0].has_won = true; k = 0; founder = 0; third = 0
	}

	do
#ifdef PAIR
	NODE(0) NODE(1) PEER(0, 1) PEER(1, 0) POWER(0, 1) POWER(1, 0)
#else
	NODE(0) NODE(1) NODE(2) PEER(0, 1) PEER(0, 2) PEER(1, 0) PEER(1, 2) PEER(2, 0) PEER(2, 1)
#endif
	:: assert((n[0].lease > 0) + (n[1].lease > 0) + (n[2].lease > 0) <= 1)
	od
}
