// Package access brings the swarm's rules (package policy) from the managers to the ports of a node's switch.
//
//	raft → Feed ══ TLS ══ Subscriber → Enforcer → the switch's ports (package firewall)
//	       a manager      every node, managers too
//
//	feed.go        a manager sends the policy and its changes
//	subscriber.go  a node follows one manager
//	enforcer.go    it keeps the policy, also on disk
//	ports.go       which ports have rules
//	rules.go       the decision for a port
//	published.go   the decision for a published port
//	explain.go     whether and why a flow is denied
//
// The destination's node decides, so no sender can skip the rules. A load balancer that proxies names its clients
// only for TCP, so its own port has the rules of its VIPs too. The node that accepts the client of a published port
// decides about it.
package access
