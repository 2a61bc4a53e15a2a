// Package volumes keeps tasks on the nodes that have their local volumes, and moves both together.
//
// SwarmKit's scheduler knows nothing of local volumes. So the allocator holds back the tasks that have
// any ([IsHeld]) until the leader's [Placer] has given them a node. The scheduler then only
// confirms that node, as for a global service. A task whose volumes exist nowhere is left to the scheduler.
//
//	plan.go       one pass of the leader
//	labels.go     the nodes' labels, which say where the copies of a volume are, and which one counts
//	choose.go     the node for a task, or why it waits
//	obstacles.go  what keeps a task from a node, and the remedies
//	room.go       whether a task fits on a node
//	survey.go     what the nodes themselves say about their volumes
//	marks.go      what the leader records in tasks, and tells users about moved ones
//	slots.go      the tasks of stable slots, which are held even without volumes
//	outage.go     which pinned tasks go on after their node's outage
//	resumer.go    how the leader lets them
//	updates.go    how an update of stable slots waits for missing members
//	move.go       the record of a move, and its phases
//	move_plan.go  which moves are possible, and what they take along
//	mover.go      how the leader carries a move out
//	report.go     what volumes keep on a node, for warnings
//	copies.go     a restored manager's copies of other nodes' volumes, and those that its backup lacked
//	restore.go    the changes to a backup's store
package volumes
