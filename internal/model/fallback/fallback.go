// Package fallback predicts the fallback ports of a node, so that a command can say which ones it moves. A node opens
// a fallback port instead of a published port that it may not bind: see netstack.HostPorts.
package fallback

import (
	"slices"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Port is a port of a machine.
type Port struct {
	Number   uint16
	Protocol directory.Protocol
}

// An Owner is the service or container that publishes a port. A service's name is empty while its first task starts.
type Owner struct {
	Name        string
	IsContainer bool
}

// A Claim is a published port that a node may not bind.
type Claim struct {
	Owner Owner
	Port  Port
	At    uint16 // its fallback port; 0: none
}

// A Machine is what only a node itself knows about its ports.
type Machine struct {
	Claims       []Claim       // with an open fallback port
	Wanted       map[Port]bool // published by services or containers
	OfContainers map[Port]bool // the part of Wanted that containers publish
	// IsForeign reports whether another program listens on a port. Its first call reads all sockets of the machine.
	IsForeign func(Port) bool
}

// Assign returns the claims with the fallback ports that they have in the end, on a node that may bind ports from lowest on.
// A claim loses a port that is taken, but none to another claim.
func Assign(claims []Claim, lowest uint16, isTaken func(Port) bool) []Claim {
	claims = slices.Clone(claims)
	held := make(map[Port]bool, len(claims))
	isFree := func(p Port) bool { return p.Number >= lowest && !held[p] && !isTaken(p) }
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

func (c *Claim) at() Port { return Port{c.At, c.Port.Protocol} }

// better returns the first free fallback port that comes before the present one, or 0.
func (c *Claim) better(isFree func(Port) bool) uint16 {
	for _, number := range directory.StandIns(c.Port.Number) {
		if number == c.At {
			break
		}
		if isFree(Port{number, c.Port.Protocol}) {
			return number
		}
	}
	return 0
}
