// Package fault has the network faults of `ovnd fault`: which packets a fault affects, and what it does to them.
//
//	fault.go  a fault, and its lines between two tasks
//	end.go    the names, addresses and ports of an end
//	check.go  whether a fault can have an effect, given what the nodes know of its ends
//	table.go  the faults of one network, by address
//	set.go    the faults of a node, and their leases
//
// The sender's node applies a fault, after NAT and before the rules (dataplane/fault.go). So each direction is impaired
// once, wherever the two ends run. Ends are matched against the names in the network directory, again after each change of
// the directory. So a fault also applies to tasks that start later.
//
// A proxied flow is impaired between its client and the VIP, as if it went directly to the backend that the load balancer has chosen.
// Load balancers themselves are never an end, so published ports and the channel from managers are not affected.
//
// A host outside is an end on the gateway bridge, where the node of the task applies the fault in both directions.
//
// Faults are stored nowhere. The manager that has the client's request lends the fault to each node, and renews that
// lease while the request lasts (internal/apiserver/faults).
//
// When a task ends, its delayed packets are sent within 3 s, and the task keeps its addresses until then.
package fault
