// Package relay carries packets between nodes over TLS: until a direct path exists, and for
// good where UDP does not pass.
//
// Each node that others reach accepts such connections on its gossip port, and a manager on its
// swarm port too. A node behind NAT keeps connections to three of them, and so is found there by
// its address in gossip ([encap.NodeAddr]). A reachable node keeps one to a manager, and opens
// others when it has to send. Managers keep connections to each other.
//
// # Protocol
//
// TLS 1.3 with the ALPN name ovnd-relay/1. Both ends show certificates of the swarm. Then
// each direction is a sequence of frames:
//
//	| length 2 | kind 1 | address 16 | payload |
//
// The length counts what follows it; IPv4 addresses are written as ::ffff:a.b.c.d.
//
//	| kind           | address             | payload                                             |
//	|----------------|---------------------|-----------------------------------------------------|
//	| 1 to 3         | see below           | a packet; see [Kind]                                |
//	| 0x80 hello     | the client's        | instance 8; optionally a [DialBack]: address 16,    |
//	|                |                     | gossip port 2, data port 2, nonce 16                |
//	| 0x81 welcome   | the server's        | the client's address 16 and port 2 as seen,         |
//	|                |                     | accepted 1, features 1                              |
//	| 0x82 ping      |                     | 8 bytes                                             |
//	| 0x83 pong      |                     | those of the ping                                   |
//	| 0x84 absent    | the destination     | kind 1 and payload of a packet that was not sent on |
//	| 0x85 present   |                     | addresses of a manager's clients, 16 each           |
//	| 0x86 gone      | a former client's   |                                                     |
//	| 0x87 onward    | the destination     | kind 1, source 16, packet                           |
//	| 0x88 duplicate |                     | 1: another process has this certificate; 0: no more |
//
// The client begins with hello, and the server answers with welcome. Others find the client by an
// address made from its node ID, or by a real one from which its connection arrives. A hello with
// the unspecified address only observes: the server dials back if asked, answers, and closes.
//
// In packets from a client the address is the destination, in packets to it the source. A
// packet that the server cannot deliver goes back to the client, which tries its next relay.
//
// # Limits
//
//	| limit                              | value                                      |
//	|------------------------------------|--------------------------------------------|
//	| accepted connections               | 4,096; 4 for each node, the oldest ends    |
//	| handshakes at a time               | 256; 64 from one address or /64; 10 s each |
//	| bytes from one client              | 1 Gbit/s, bursts of 4 MiB                  |
//	| packets waiting for one connection | 1 MiB; CoDel drops some before that        |
//	| packets waiting in all             | 128 MiB; beyond that 128 KiB for each      |
//	| packets waiting to be routed       | 512 KiB, 2 s                               |
//	| payload                            | 9,216 bytes                                |
//	| silence                            | 15 s after an unanswered ping              |
//	| delay between attempts             | 10 s; 1 s for a relay that has just failed |
//	| a connection's age                 | until the other end's certificate expires  |
//	| clients that a manager announces   | 8,192 addresses                            |
//	| connections opened by this node    | 1,024                                      |
//
// # Trust
//
// A relay identifies a node by its ID, or by the source address of its connection. Only managers may claim another
// address, and only managers forward packets between relays.
//
// If two processes show the same certificate, the first process keeps the node's address.
package relay
