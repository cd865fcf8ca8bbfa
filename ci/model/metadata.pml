/* Every successor finds every confirmed change: a model of firstboot/crates/failover/src/manager/quorum and of the takeover's choice.
 *
 * Four nodes, of which three vote at first. With -DWITNESS there are two nodes and a witness, which has no metadata.
 * `ci/model/check` checks all states, and that each of these defects breaks the model:
 *   -DMINORITY              one confirmation less is enough
 *   -DUNSYNCED              a metalogger confirms what is not on its disk, or lies behind a gap
 *   -DOLDHISTORY            a metalogger counts although its node has not fetched the Master's history
 *   -DUNSETTLED             the voters change again before the metadata has followed their last change
 *   -DWITNESS -DNOOWNSYNC   the Master does not wait for its own disk
 *   -DWITNESS -DUNRECORDED  the Master goes on alone before a majority has the record
 *   -DWITNESS -DRELAPSE     it goes on alone again after it has asked for the record's removal
 *   -DWITNESS -DIGNORED     a successor ignores the record
 *
 * The election is taken from voters.pml: one Master at a time, elected under the last voter set or, until a majority has voted
 * under that, the one before. All votes weigh the same. A takeover reads only the disks, as after a power cut of all nodes.
 */
#ifdef WITNESS
#define NODES 2
#define MACHINES 3
#else
#define NODES 4
#define MACHINES 4
#endif
#define TERMS 3                         /* how many terms are explored, */
#ifndef WRITES
#define WRITES (NODES == 2 -> 2 : 1)    /* changes of the metadata, */
#endif
#ifndef STEPS
#define STEPS (NODES == 2 -> 4 : 2)     /* and changes of the voter set */
#endif

mtype = { PENDING, SHARED, ALONE };

/* A set of machines has a bit for each machine, and a copy of the metadata one for each change. */
byte disk[4], history[4] = 1, origins = 1;
byte master, term = 1;
byte logged, loaded, confirmed;         /* what the server has; what it began with; what a client was told */
byte synced[4];                         /* what each metalogger has reported */
byte rule = 7; bool is_alone;           /* the server's file, which lags behind the voter set */
mtype report = PENDING;                 /* the failover manager's state for the current voter set */
byte voters = 7, sole;                  /* the voter set, with the term whose Master is recorded as alone */
byte old_voters, old_sole;              /* the set before, for as long as it can still elect a Master */
byte writes, steps;

#define BIT(i) (1 << (i))
#define COUNT(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1))
#define COVERS(copy, changes) (((copy) & (changes)) == (changes))
#define HOLDER(i, changes) (i == master || i < NODES && COVERS(synced[i], changes) -> BIT(i) : 0)
#define HOLDERS(changes) (HOLDER(0, changes) | HOLDER(1, changes) | HOLDER(2, changes) | HOLDER(3, changes))

#ifndef MINORITY
#define MINORITY 0
#endif
#ifndef UNSYNCED
#define UNSYNCED 0
#endif
#ifndef OLDHISTORY
#define OLDHISTORY 0
#endif
#ifndef UNSETTLED
#define UNSETTLED 0
#endif
#ifndef NOOWNSYNC
#define NOOWNSYNC 0
#endif
#ifndef UNRECORDED
#define UNRECORDED 0
#endif
#ifndef RELAPSE
#define RELAPSE 0
#endif
#ifndef IGNORED
#define IGNORED 0
#endif

#define HAS_QUORUM(changes) (2 * (COUNT(HOLDERS(changes) & rule) + MINORITY) > COUNT(rule))
#define MAY_STEP (!old_voters && steps < STEPS)
#define IS_RECORD_RIGHT (report == SHARED && !sole || report == ALONE && sole == term)

inline step(new_voters, new_sole) {
	old_voters = voters; old_sole = sole; voters = new_voters; sole = new_sole; report = PENDING; steps++
}

/* Node i is elected by `group`, and restores the freshest copy in it. */
inline take_over(i, group) {
	best = i; has_sole = !sole || IGNORED;
	for (k : 0 .. NODES - 1) {
		if
		:: group & BIT(k) ->
			best = (history[k] > history[best] || history[k] == history[best] && disk[k] > disk[best] -> k : best);
			has_sole = has_sole || history[k] > sole || history[k] == sole && origins & BIT(k)
		:: else
		fi
	}
	if
	:: has_sole ->
		assert(COVERS(disk[best], confirmed));
		term++; master = i; logged = disk[best]; loaded = logged;
		disk[i] = logged; history[i] = term; origins = origins | BIT(i);
		rule = voters; is_alone = false; report = PENDING;
		for (k : 0 .. 3) { synced[k] = 0 }
	:: else -> term = TERMS
	fi;
	k = 0; best = 0; has_sole = false
}

#define MACHINE(i) \
	:: d_step { i < NODES && history[i] < term -> history[i] = term; disk[i] = logged; origins = origins & ~BIT(i) } \
	:: d_step { i < NODES && i != master && (history[i] == term || OLDHISTORY) -> \
		synced[i] = logged; disk[i] = (UNSYNCED || history[i] < term -> disk[i] : logged) } \
	:: d_step { i < MACHINES && i != master && MAY_STEP && (IS_RECORD_RIGHT || UNSETTLED) -> step(voters ^ BIT(i), sole) }

active proctype cluster() {
	byte k, best, successor, electors;
	bool has_sole;

	do
	:: term == TERMS -> break
	:: term < TERMS -> if
		/* The metadata server. An answer also shows the changes that it has loaded. */
		:: d_step { writes < WRITES -> logged = logged | BIT(writes); writes++ }
		:: disk[master] = logged
		:: d_step { (disk[master] == logged || NOOWNSYNC) && (is_alone || HAS_QUORUM(logged)) -> confirmed = confirmed | logged }

		/* The failover manager, which may find at any time that too few nodes keep up. */
		:: d_step { rule = voters; is_alone = false }
		:: d_step { rule == voters && !is_alone && HAS_QUORUM(confirmed | loaded) -> report = SHARED }
		:: d_step { sole != term || report != SHARED -> report = ALONE }
		:: d_step { sole == term && (!old_voters || UNRECORDED) && (report != SHARED || RELAPSE) -> is_alone = true }

		/* The election daemon. */
		:: d_step { MAY_STEP && report == ALONE && sole != term -> step(voters, term) }
		:: d_step { MAY_STEP && report == SHARED && sole -> step(voters, 0) }
		:: d_step { old_voters -> old_voters = 0; old_sole = 0 }

		MACHINE(0) MACHINE(1) MACHINE(2) MACHINE(3)

		:: atomic {
			if
			:: d_step { old_voters -> k = voters; voters = old_voters; old_voters = k; k = sole; sole = old_sole; old_sole = k; k = 0 }
			:: skip
			fi;
			select (electors : 1 .. 15);
			select (successor : 0 .. 3);
			if
			:: successor < NODES && electors & BIT(successor) && COVERS(voters, electors) && 2 * COUNT(electors) > COUNT(voters) ->
				d_step { take_over(successor, electors) }
			:: else -> term = TERMS
			fi;
			electors = 0; successor = 0;
			/* A run that has ended forgets its state, which keeps the search small. */
			d_step {
				if
				:: term == TERMS ->
					for (k : 0 .. 3) { disk[k] = 0; history[k] = 0; synced[k] = 0 }
					origins = 0; master = 0; logged = 0; loaded = 0; confirmed = 0; rule = 0; voters = 0; old_voters = 0
				:: else
				fi
			}
		}
		fi
	od
}
