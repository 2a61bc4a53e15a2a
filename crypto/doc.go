// Package crypto encrypts and authenticates the traffic of encrypted networks between nodes. It
// does the handshakes, which prove membership of the swarm, and the sessions: separate keys for
// each pair of nodes and direction, protection against replay, and rekeying. docs/contributing/protocol.md has
// the wire format, docs/reference/security.md the guarantees, testdata test vectors.
//
// # Parts
//
// An [Engine] does the handshakes of one node. One goroutine, [Engine.Run], owns their state.
// Messages reach it through [Engine.HandleHandshake], which limits their cost and queues them, and
// leave through [Config].Send. A [Peer] is the handle for another node and one [Policy]; it stays
// the same when the node restarts or keys change. A [Session] is one pair of keys.
//
// # Packet path
//
// To send, get the session from [Peer.Sending], counters for all datagrams of a super-packet from
// [Session.Reserve], and seal them in place with [Session.Seal].
//
// To receive, get the session from [ParseType], [Index] and [Engine.Receiving]. Open the datagrams in
// place with [Session.Open], check for replays with [Session.Accept], and call [Session.Opened] once
// for each batch.
//
// Nothing on this path allocates. Only the replay window takes a lock.
//
// The example seals and opens one datagram. To see real ones, run
//
//	ovnd capture --wire -c 10 | tcpdump -X -r -
//
// on a node while a task of an encrypted network talks to a task of another node. The UDP payload of a transport datagram
// begins with the byte 4. Keys never leave the node, so other programs cannot open a capture: use --underlay instead of
// --wire to get the same packets decrypted.
//
// # State machine
//
// For each [Peer]:
//
//	            SetPeers names it, or Want
//	+------+ -------- send initiation ------> +-----------+
//	| idle |                                  | initiated | again after 1 s, 2 s,
//	+------+ <------- no longer wanted ------ +-----------+ 4 s, 5 s …: other epochs
//	   |                                        |       |    and keys in turn
//	   | initiation                    response |       | initiation from a lower
//	   | send response           send keepalive |       | static key: send response
//	   v                                        v       v
//	+---------+   first datagram opened     +-------------+
//	| pending | --------------------------> | established |
//	+---------+                             +-------------+
//	   | 20 s                                 | 120 s (initiator), 165 s (responder),
//	   v                                      | the suite's rekey limit, 15 s of silence
//	 closed                                   | (3 s on an initiator's new session):
//	                                          | initiation; 180 s: closed
//
// A session that carries no data rests, if the peer's [Upkeep] allows that: it sends nothing and
// expires.
//
// These are the states of the newest session. Up to three older ones still receive until they are
// 180 s old, so a change of keys loses no datagrams. Only an established session sends. A responder's
// session stays pending, and silent, until the initiator's first datagram proves that it has the
// keys. So a replayed initiation has no effect.
//
// # Defences
//
// A node stores nothing about a handshake before it has verified the certificate, and no answer is larger than its
// request. Every byte is authenticated, so cipher, policy and version cannot be downgraded. False records in gossip
// cannot end a session. A thief of the swarm's data-plane keys cannot make a session without a certificate.
package crypto
