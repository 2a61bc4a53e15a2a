// Package netdb runs Docker's NetworkDB on a schedule that is quiet while nothing changes.
//
// NetworkDB and its memberlist have fixed timers for a LAN. [Open] stops them and calls the
// libraries' own functions instead (library_unsafe.go). The messages are the libraries', so
// Docker's nodes take part on their own timers.
//
//	                  libraries                       here
//	gossip rounds     every 200 ms                    at once, then every 200 ms until the queues are empty
//	probes            one node a second, in turn      the same, but four of five turns of idle nodes are skipped
//	full sync         every 30 s                      when digests differ, or none has matched for 30 s
//	joining a network sync with each node, in turn    sync with the first node that answers a ping
//	failed nodes      one reconnect a second, 24 h    exponential backoff, shared among the live nodes
//
// Where most nodes are idle, the others get a node's own entries first. Entries of other nodes
// are passed on in fewer rounds, and nothing is compressed. An idle node that joins a large swarm
// sends its first messages directly to each node. Receivers do not rebroadcast them (introduce.go).
//
// Two fields that memberlist leaves to the application carry what this needs. A node's
// metadata says that it uses this package, and whether it is idle. The payload of its acks
// has digests of the membership and of its networks' entries. Nodes without the metadata
// are called legacy nodes: they are never idle and have no digests.
//
// The libraries assume that a node hears most news. These files mend what one has missed while
// it was away: stale.go, suspects.go, displaced.go and confirm.go.
//
// # Goroutines
//
// One goroutine sends gossip rounds, one probes, one follows up on failures, one computes
// digests, and one starts repairs and reaps tombstones. Each sync has a goroutine of its own, because it blocks
// for up to 40 s if the other node is dead. An introduction has one, and one for each ping.
package netdb
