/* A fault that never ends must not keep a majority from having a Master, nor a member from voting for it: a model of the pre-vote and
 * of check-quorum in firstboot/crates/election/src/master.
 *
 * Three nodes ask, vote and lose messages in any order. From each state that they can reach, the network then settles in each of
 * the ways below, and the promise must be kept within a few ticks. `ci/model/check` shows that each of these defects breaks it:
 *   -DNOCHECKQUORUM         a Master that has lost its majority goes on with vote requests that bind
 *   -DHEALS -DNOPREVOTE     a candidate raises its term before it knows that a majority would vote for it
 *   -DHEALS -DNOOVERTAKE    a Master stays in its term although a member has voted in a later one
 * With -DHEALS only faults that end are explored.
 *
 * Here a vote request and its answers take no time. master.pml has the races between them.
 */
#define GATE 2                          /* a lease lasts so many ticks */
#define PROMISE 2                       /* a vote is free again after so many */
#define TERMS 4                         /* how many terms are explored before the network settles */

typedef Node {
	byte term, to;                      /* the last term it voted in, and for whom */
	byte promise;                       /* until its vote is free for another node */
	byte gate;                          /* what is left of its lease */
	bool has_won;                       /* it has had a majority in this term */
	bool is_cleared                     /* a majority has answered its pre-vote within this tick */
}
Node n[3];

#define down(timer) timer = (timer > 0 -> timer - 1 : 0)
#define max(one, other) (one > other -> one : other)
#define FREE(j, i) (n[j].promise == 0 || n[j].to == i)
#define FOLLOWS(j, i) (n[j].to == i && n[j].term == n[i].term)

#ifdef NOCHECKQUORUM
#define UNCHECKED(i) n[i].has_won
#else
#define UNCHECKED(i) false
#endif
#ifdef NOPREVOTE
#define UNCLEARED(i) !n[i].has_won
#else
#define UNCLEARED(i) false
#endif
#define MAY_ASK(i) (FREE(i, i) && (n[i].gate > 0 || n[i].is_cleared || UNCHECKED(i) || UNCLEARED(i)))

/* What becomes of a vote request to one node. */
#define LOST 0
#define UNANSWERED 1                    /* it arrives, and the answer does not */
#define ANSWERED 2

/* The pre-vote binds nobody, and changes no term. */
inline prevote(i, j) { n[i].is_cleared = n[i].is_cleared || FREE(j, i) }

inline request(i, j, fate) {
	if
	:: fate != LOST && FREE(j, i) && (n[i].term > n[j].term || n[i].term == n[j].term && (n[j].to == i || n[i].has_won)) ->
		n[j].term = n[i].term; n[j].to = i; n[j].promise = PROMISE; n[j].has_won = false; n[j].is_cleared = false;
		if :: fate == ANSWERED -> n[i].gate = GATE; n[i].has_won = true :: else fi
	:: fate == ANSWERED && n[j].term > n[i].term && n[i].gate == 0 -> n[i].has_won = false
	:: else
	fi
}

/* A node that has not won its term asks for one above those of the nodes that it hears. */
inline ask(i, j, fate_j, k, fate_k) {
	if
	:: !n[i].has_won ->
		n[i].term = max(n[i].term, (fate_j == ANSWERED -> n[j].term : 0));
		n[i].term = max(n[i].term, (fate_k == ANSWERED -> n[k].term : 0));
		n[i].term++
	:: else
	fi;
	n[i].to = i; n[i].promise = PROMISE; n[i].is_cleared = false;
	request(i, j, fate_j); request(i, k, fate_k);
	printf("node %d asks in term %d, and has a lease of %d ticks\n", i, n[i].term, n[i].gate)
}

inline tick() {
	printf("a tick\n");
	for (each : 0 .. 2) { down(n[each].promise); down(n[each].gate); n[each].is_cleared = false }
}

/* All good ends are one state. */
inline finish() {
	for (each : 0 .. 2) {
		n[each].term = 0; n[each].to = 0; n[each].promise = 0; n[each].gate = 0; n[each].has_won = false; n[each].is_cleared = false
	}
	each = 0; age = 0; before = 0
}

/* Node k is heard and hears nobody, for ever. Nodes i and j are connected, and keepalived has named i: it must become the Master. */
inline deaf(i, j, k) {
	printf("from now on node %d is deaf\n", k);
	do
	:: n[i].gate > 0 -> break
	:: else ->
		assert(age <= GATE + PROMISE + 1);
		if :: MAY_ASK(k) -> ask(k, i, UNANSWERED, j, UNANSWERED) :: else fi;
		prevote(i, j);
		if :: MAY_ASK(i) -> ask(i, j, ANSWERED, k, LOST) :: else fi;
		if :: n[i].gate == 0 -> tick(); age++ :: else fi
	od;
	finish()
}

/* Node k is cut off for a while, and would like to be the Master. That must not raise its term. */
inline cut_off(i, j, k) {
	printf("node %d is cut off\n", k);
	tick(); before = n[k].term;
	if :: MAY_ASK(k) -> ask(k, i, LOST, j, LOST) :: else fi;
	assert(n[k].term == before);
	finish()
}

/* Node i is the Master, and from now on all are connected: both others must come to vote for it. */
inline connected(i, j, k) {
	printf("from now on all are connected\n");
	do
	:: n[i].gate > 0 && FOLLOWS(j, i) && FOLLOWS(k, i) -> break
	:: else ->
		assert(age <= 2 * PROMISE + 1);
#ifndef NOOVERTAKE
		if :: n[j].term > n[i].term || n[k].term > n[i].term -> n[i].has_won = false; n[i].gate = 0 :: else fi;
#endif
		prevote(i, j); prevote(i, k);
		if :: MAY_ASK(i) -> ask(i, j, ANSWERED, k, ANSWERED) :: else fi;
		tick(); age++
	od;
	finish()
}

#define MAY_GO_ON(i) (MAY_ASK(i) && n[0].term < TERMS && n[1].term < TERMS && n[2].term < TERMS)
#define ASK(i, j, fate, k) \
	:: d_step { MAY_GO_ON(i) -> ask(i, j, fate, k, LOST) } \
	:: d_step { MAY_GO_ON(i) -> ask(i, j, fate, k, UNANSWERED) } \
	:: d_step { MAY_GO_ON(i) -> ask(i, j, fate, k, ANSWERED) }
#define NODE(i, j, k) \
	:: d_step { n[i].gate == 0 -> prevote(i, j); prevote(i, k) } \
	ASK(i, j, LOST, k) ASK(i, j, UNANSWERED, k) ASK(i, j, ANSWERED, k)

active proctype nodes() {
	byte each, age, before;
	do
	NODE(0, 1, 2) NODE(1, 2, 0) NODE(2, 0, 1)
	:: d_step { tick(); each = 0 }
	/* The nodes are alike, so one choice of their parts is enough. */
#ifndef HEALS
	:: d_step { deaf(1, 2, 0) }
#endif
	:: d_step { cut_off(1, 2, 0) }
	:: d_step { n[1].gate > 0 -> connected(1, 2, 0) }
	od
}
