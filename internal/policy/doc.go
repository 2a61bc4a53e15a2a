// Package policy has the swarm's network policy: who may reach which port of which service.
//
//	rules.go      the labels ovnd.allow.* of a service
//	state.go      what managers tell the nodes: all services, and the owner of each address
//	policy.go     the state, indexed for decisions
//	decide.go     whether a flow is allowed, and why not
//	balancer.go   the same for a load balancer, which hides its clients
//	published.go  the same for a client of a published port
//	names.go      the same for a source by its name: audits, suggestions and remedies
//	egress.go     the label ovnd.egress: which hosts outside a service may reach
//	hosts.go      its list of hosts
//	need.go       the destinations that a list has to allow, and the entries for them
//	ipv6.go       the label ovnd.ipv6: whether a service's tasks may have IPv6
//	keys.go       label keys with invisible characters
//	changes.go    which rules an update removes
//
// Rules name services, and the managers say which addresses those services have. Gossip is not signed, so it can only put
// an address's owner in doubt. It can never assign an owner.
package policy
