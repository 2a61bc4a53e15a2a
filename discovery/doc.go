// Package discovery finds the endpoints of other nodes. It embeds Docker's
// NetworkDB, the gossip that libnetwork uses, announces the endpoints of this node
// there and makes the snapshots of package directory from what other nodes announce.
//
// # Records
//
// An endpoint is gossiped as two records under its ID, in libnetwork's wire format
// (package records), so that Docker nodes in the same swarm understand them:
//
//	overlay_peer_table  where it is: inner address, MAC, VTEP
//	endpoint_table      its names and the service that it belongs to
//
// The first one alone makes an endpoint reachable. The lb-<network> endpoints of
// Docker nodes have no second one. Records are input from outside: they are checked,
// and bad ones are dropped and counted.
//
// Docker's nodes pass on the other tables, which are ovnd's
// own, and do not read them:
//
//	ovnd_endpoint_part_table  long endpoint records, compressed and in parts that fit
//	                          a packet of gossip
//	ovnd_starting_table       names of endpoints that are starting or unhealthy
//	ovnd_applied_table        the draining endpoints that a node no longer chooses;
//	                          [Discovery.Drain] waits for that. Also its multicast groups
//	ovnd_identity_table       keys, host name and features of a node
//	ovnd_revocation_table     nodes that managers have removed
//	ovnd_service_table        names of all services, and the tasks that have ended on
//	                          nodes that are down (lost.go), published by managers
//
// The last two are on ovnd_swarm, a network that exists in gossip alone and has all
// ovnd nodes. Revocations are verified, saved to disk and never forgotten. A removed
// node and its endpoints are in no snapshot, although it may still be in gossip (removed.go).
//
// # Encrypted networks
//
// NetworkDB lets any member change any entry. So on an encrypted network an endpoint
// counts only if its owner has signed for it. Each node has an entry with its keys,
// signed with its swarm key. Certificates do not fit into gossip, so the entry is
// unproven until a handshake has confirmed it. The key that signs for endpoints is
// the confirmed one if there is one, else that of the entry which came first. The
// peer record of an endpoint is signed with it and has a sequence number.
//
// The first valid claim of an endpoint's ID, and of an address, stays in force while
// its owner is alive (on the network in gossip, or in session with this node) and has
// not released it. Entries that others write over it, delete or repeat change
// nothing, and the owner announces it again. Only an owner that has not completed a
// handshake within 15 s loses to one that has. A new node, which hears of several
// claims at once, takes that of the owner that has completed a handshake, and else
// the one that comes first in the order below. The one exception is the address of a
// guest: it moves to the latest proven manager that announces the same endpoint.
//
// An owner that withdraws an endpoint signs its release, then deletes the entry.
// NetworkDB keeps the value of a deleted entry for half an hour and passes it on.
// Nodes that have a claim without an entry look there for the release, and ask the
// owner for it (orphans.go).
//
// Members of the swarm can still keep each other's records from spreading, name their
// own endpoints as they like, and get an address at a node that knows nothing yet and
// does not hear of the owner.
//
// # Nodes behind NAT
//
// Several homes use the same private addresses, but NetworkDB takes two nodes at one
// address for two runs of one node. So a node behind NAT announces an address made from
// its node ID ([encap.NodeAddr]), which is on no wire. The other nodes send gossip there
// by a [Link], which carries the IPv6 packets of a small TCP/IP stack (package link).
//
// # Conflicts
//
// NetworkDB keeps the records of live owners only: those of a node that left or
// failed are withdrawn. If two endpoints still claim one inner address, all nodes
// choose the same one, without negotiation. These come first, in this order:
//
//  1. endpoints of this node
//  2. those whose task the leader has not published as ended
//  3. those that gossip confirms, before those remembered from the last run
//  4. those whose VTEP is a live member of the network
//  5. those that are not draining
//  6. the one with the smaller ID
//
// # Without managers
//
// The gossip keys and what was known of the other nodes are saved in the state
// directory. A worker that restarts while no manager answers starts gossip with those
// keys, joins the nodes that it knew and forwards by the remembered endpoints. Gossip
// replaces a remembered record, or confirms it. An unconfirmed record is dropped after
// five seconds in gossip if all nodes of its network have been heard, and otherwise after 30 s.
//
// # Restarts
//
// A node has a new gossip name with each start. A run that ends announces its leave,
// and the others drop its endpoints within a second. One that is killed is noticed
// after some five seconds. Until then its name stands for a node at the same address
// as the next run, and NetworkDB takes the one that it heard of last for the newer
// one. So a run that finds that its predecessor was killed announces that one's leave
// before it starts. If it is removed from gossip all the same it starts gossip again
// under yet another name. If only another node removes it, package netdb restores it there.
//
// # Healing
//
// Within ten seconds after a node is in touch again its snapshots are right, whatever it has
// missed. No step towards that relies on one message: digests are compared, questions are
// repeated, and owners contradict what is stale. TestHistories searches for exceptions.
//
// # Schedule
//
// Package netdb runs NetworkDB so that gossip is quiet while nothing changes. A worker
// whose endpoints accept no connections announces that it is idle. It is probed less often,
// and its failure is noticed some seconds later.
//
// In a large swarm, idle nodes hear of a new idle node up to four seconds later than the others.
//
// NetworkDB sends an entry for about a second, and only to nodes that it knows to be there.
// A node that joins a network syncs with one other node, one with tasks if possible. A
// node that knows of another one on a network but lacks its records asks it for them. Digests
// find other losses within seconds, or within a minute while gossip never pauses. Docker's
// nodes do neither, so entries are repeated for them for five seconds.
//
// A network is young ([directory.Snapshot.Young]) until its first sync has ended and the
// records of all its nodes are there: for 4 s at most, or 15 s if the sync is slow.
//
// # Goroutines
//
// Run's own goroutine is the only one that changes NetworkDB and takes its events.
// Another one looks for managers. The methods of Discovery change what this node wants to
// announce, publish the snapshot that follows from it, and wake Run.
//
// # Slow recoveries
//
// A node that was away is usually current within 10 s. It takes 12 s if the node was cut off and slept, and the only
// manager restarts after a kill just as it wakes. It takes 30 s if no manager runs, and two groups of workers have to
// find each other. It takes a minute if tasks start and end all the time, so that the node notices a missed update
// late.
package discovery
