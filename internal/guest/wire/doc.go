// Package wire is the wire between a guest and a manager, for both ends and all systems.
// docs/contributing/protocol.md has the formats.
//
//	token.go     the invitation that a user passes on
//	tls.go       who is who: the manager proves the invitation's key, the guest its own
//	link.go      frames on the TLS connection: messages, pings and packets
//	messages.go  what the messages say
//	send.go      a super-packet leaves, in datagrams or on the connection
//	batch.go     datagrams are sealed and sent together
//	queue.go     frames wait for the connection
//	copy.go      a multicast packet names the endpoint that it is for
//	receive.go   wire packets arrive and are joined
//	path.go      whether UDP passes
//	keys.go      the keys of datagrams, and their replacement
//	flush.go     packets arrive before the message that follows them
//	socket.go    the UDP socket, with GSO and GRO on Linux
//
// Only wire packets travel, never offload metadata: a receiver makes its own, so a manager's switch
// trusts nothing that a guest wrote.
package wire
