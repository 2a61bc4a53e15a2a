package model

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxSidecarPorts limits the ports of a sidecar service.
const maxSidecarPorts = 1024

// SidecarPorts returns the ports of a sidecar service's application, the main one first: that of the
// variable PORT, the targets of the published ports, and those of PORTS, such as "9090,8125/udp".
// After an error it still returns the valid ones.
func SidecarPorts(env []string, published []directory.Port) (ports []directory.Port, err error) {
	seen := make(map[directory.Port]bool)
	add := func(protocol directory.Protocol, number uint16) {
		p := directory.Port{Protocol: protocol, Target: number}
		if number != 0 && protocol != directory.SCTP && !seen[p] {
			ports, seen[p] = append(ports, p), true
		}
	}
	addAll := func(name string) {
		for _, text := range portsIn(env, name) {
			protocol, number, ok := parsePort(text)
			if !ok && !strings.Contains(text, "{{") { // a node fills templates in
				err = fmt.Errorf("--env %s: %q is not a port: want 1 to 65535, optionally with /udp", name, text)
			}
			add(protocol, number)
		}
	}
	addAll("PORT")
	for _, p := range published {
		add(p.Protocol, p.Target)
	}
	addAll("PORTS")
	if len(ports) > maxSidecarPorts {
		return ports[:maxSidecarPorts], fmt.Errorf("a sidecar service can have at most %d ports, and this one has %d", maxSidecarPorts, len(ports))
	}
	return ports, err
}

// portsIn returns the entries of a variable, which commas or blanks separate.
func portsIn(env []string, name string) (texts []string) {
	for _, variable := range env {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			texts = append(texts, strings.Fields(strings.ReplaceAll(value, ",", " "))...)
		}
	}
	return texts
}

func parsePort(text string) (protocol directory.Protocol, number uint16, ok bool) {
	digits, isUDP := strings.CutSuffix(strings.ToLower(text), "/udp")
	protocol = directory.UDP
	if !isUDP {
		digits, protocol = strings.TrimSuffix(digits, "/tcp"), directory.TCP
	}
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return protocol, 0, false
	}
	return protocol, uint16(n), n != 0
}
