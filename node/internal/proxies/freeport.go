package proxies

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
)

const (
	// localPortFirst and localPorts are the range of these ports. It lies below the
	// ports that the swarm publishes (from 30000) and the kernel's ephemeral ports
	// (from 32768).
	localPortFirst = 20000
	localPorts     = 10000
)

// FreeLocalPort returns a port that is free at all addresses of the machine.
func FreeLocalPort(taken map[uint16]bool) (uint16, error) {
	first := rand.IntN(localPorts)
	for i := range localPorts {
		port := uint16(localPortFirst + (first+i)%localPorts)
		if !taken[port] && canListen(port) {
			return port, nil
		}
	}
	return 0, fmt.Errorf("no port from %d to %d of this machine is free", localPortFirst, localPortFirst+localPorts-1)
}

// canListen reports whether a program could listen on the port, by TCP and UDP.
func canListen(port uint16) bool {
	addr := ":" + strconv.Itoa(int(port))
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	defer func() { _ = l.Close() }()
	c, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	return c.Close() == nil
}
