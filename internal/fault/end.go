package fault

import (
	"fmt"
	"path"
	"regexp"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

var (
	endRE = regexp.MustCompile(`^/?([a-z0-9*][a-z0-9*_.-]{0,254})(?::([0-9]{1,5})(?:/(tcp|udp))?)?$`)
	// taskRE matches SERVICE.SLOT.ID. In a global service the ID of the node takes the slot's place.
	taskRE = regexp.MustCompile(`^(([^.]+)\.[^.]+)\.[0-9a-z]{25}$`)
)

// An End is one of the two ends of a fault.
type End struct {
	// Pattern is a name in lower case, in which * stands for any text.
	Pattern string
	// Stack is a stack whose services also match without its prefix. It may be empty.
	Stack    string
	port     uint16 // 0: any
	protocol uint8  // 0: TCP and UDP
}

// ParseEnd reads NAME, NAME:PORT, NAME:PORT/tcp or NAME:PORT/udp.
func ParseEnd(text string) (End, error) {
	parts := endRE.FindStringSubmatch(strings.ToLower(text))
	if parts == nil {
		return End{}, fmt.Errorf("invalid end %.80q: want the name of a service, task, command or container, such as db, db.1, 'db.*' or db:5432", text)
	}
	e := End{Pattern: parts[1], protocol: map[string]uint8{"tcp": encap.ProtocolTCP, "udp": encap.ProtocolUDP}[parts[3]]}
	if parts[2] == "" {
		return e, nil
	}
	port, err := strconv.ParseUint(parts[2], 10, 16)
	if err != nil || port == 0 {
		return End{}, fmt.Errorf("invalid end %q: want a port from 1 to 65535", text)
	}
	e.port = uint16(port)
	return e, nil
}

// Names are the names by which an end can mean a task, command or container, in lower case.
type Names struct {
	full    string // with a task's ID, whose random letters must not match a pattern with *
	short   string // without it
	service string // may be empty
}

// NamesOf returns the names of an endpoint or container. service may be empty: the name of a task includes it.
func NamesOf(name, service string) Names {
	n := Names{full: strings.ToLower(name), service: strings.ToLower(service)}
	n.short = n.full
	if parts := taskRE.FindStringSubmatch(n.full); parts != nil {
		n.short, n.service = parts[1], parts[2]
	}
	return n
}

// Matches reports whether the end means a task, command or container.
func (e *End) Matches(n Names) bool {
	if n.match(e.Pattern) {
		return true
	}
	return e.Stack != "" && n.service != "" && n.match(strings.ToLower(e.Stack)+"_"+e.Pattern)
}

func (n Names) match(pattern string) bool {
	byName, _ := path.Match(pattern, n.short) // names have no special character but *
	byService, _ := path.Match(pattern, n.service)
	if byName || pattern == n.full {
		return true
	}
	return byService && n.service != ""
}

// hasPort reports whether a packet with this port at the end belongs to the fault. port is 0 if the packet has none.
func (e *End) hasPort(protocol uint8, port uint16) bool {
	sameProtocol := e.protocol == 0 || e.protocol == protocol
	samePort := e.port == 0 || e.port == port
	return sameProtocol && samePort
}
