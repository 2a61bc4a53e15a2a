package directory

import (
	"slices"
)

// This file predicts the fallback ports of a node, so that a command can say which ones it moves. A node opens
// a fallback port instead of a published port that it may not bind: see netstack.HostPorts.

// A FallbackPort is a port of a machine.
type FallbackPort struct {
	Number   uint16
	Protocol Protocol
}

// A PortOwner is the service or container that publishes a port. A service's name is empty while its first task starts.
type PortOwner struct {
	Name        string
	IsContainer bool
}

// A PortClaim is a published port that a node may not bind.
type PortClaim struct {
	Owner PortOwner
	Port  FallbackPort
	At    uint16 // its fallback port; 0: none
}

// A FallbackMachine is what only a node itself knows about its ports.
type FallbackMachine struct {
	Claims       []PortClaim           // with an open fallback port
	Wanted       map[FallbackPort]bool // published by services or containers
	OfContainers map[FallbackPort]bool // the part of Wanted that containers publish
	// IsForeign reports whether another program listens on a port. Its first call reads all sockets of the machine.
	IsForeign func(FallbackPort) bool
}

// AssignFallbacks returns the claims with the fallback ports that they have in the end, on a node that may bind ports from lowest on.
// A claim loses a port that is taken, but none to another claim.
func AssignFallbacks(claims []PortClaim, lowest uint16, isTaken func(FallbackPort) bool) []PortClaim {
	claims = slices.Clone(claims)
	held := make(map[FallbackPort]bool, len(claims))
	isFree := func(p FallbackPort) bool { return p.Number >= lowest && !held[p] && !isTaken(p) }
	for i := range claims {
		if c := &claims[i]; c.At != 0 && isFree(c.at()) {
			held[c.at()] = true
		} else {
			c.At = 0
		}
	}
	for moved := true; moved; { // a move frees a port for another claim
		moved = false
		for i := range claims {
			c := &claims[i]
			if better := c.better(isFree); better != 0 {
				delete(held, c.at())
				c.At, moved = better, true
				held[c.at()] = true
			}
		}
	}
	return claims
}

func (c *PortClaim) at() FallbackPort { return FallbackPort{c.At, c.Port.Protocol} }

// better returns the first free fallback port that comes before the present one, or 0.
func (c *PortClaim) better(isFree func(FallbackPort) bool) uint16 {
	for _, number := range StandIns(c.Port.Number) {
		if number == c.At {
			break
		}
		if isFree(FallbackPort{number, c.Port.Protocol}) {
			return number
		}
	}
	return 0
}
