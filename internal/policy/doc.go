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
//	need.go       what a list has to allow, and the entries for that
//	ipv6.go       the label ovnd.ipv6: whether a service's tasks may have IPv6
//	keys.go       keys that only look like those of these labels
//	changes.go    which rules an update removes
//
// Rules name services, and managers say which addresses these have. Gossip is not signed, so it can
// only cast doubt on an address, and never give it an owner.
package policy
