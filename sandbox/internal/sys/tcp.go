package sys

// States of TCP sockets (include/net/tcp_states.h).
const (
	TCPEstablished = 1
	TCPSynReceived = 3
	TCPFinWait1    = 4
	TCPLastAck     = 9
	TCPListen      = 10
	TCPClosing     = 11
)
