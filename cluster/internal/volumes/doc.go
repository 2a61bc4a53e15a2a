// Package volumes keeps tasks on the nodes that have their local volumes.
//
// SwarmKit's scheduler knows nothing of local volumes. So the allocator holds back the tasks of services with
// spec.VolumesPin ([IsHeld]) until the leader's [Placer] has given them a node. The scheduler then only
// confirms that node, as for a global service.
//
//	plan.go     the decisions of one pass
//	marks.go    what the leader records in tasks, and tells users about moved ones
//	slots.go    the tasks of stable slots, which are held even without volumes
//	outage.go   which pinned tasks go on after their node's outage
//	resumer.go  how the leader lets them
//	updates.go  how an update of stable slots waits for missing members
//	copies.go   a restored manager's copies of other nodes' volumes
//	restore.go  the changes to a backup's store
//
// Once a node has 1,000 labels, only the volumes of pinned services get a label.
package volumes
