package containers

import (
	"fmt"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// warnFallbackPorts returns warnings about the fallback ports that a new container will get, and about those
// that it takes from others. It takes them when it is created: see reservePorts.
func (s *Store) warnFallbackPorts(rec *record) []string {
	lowest, ports := s.cfg.Runner.LowestPort(), rec.fixedPorts()
	if lowest == 0 || len(ports) == 0 {
		return nil
	}
	m := s.cfg.Overlay.FallbackPorts()
	isTaken := func(p directory.FallbackPort) bool { return m.Wanted[p] || m.IsForeign(p) }
	before := directory.AssignFallbacks(slices.DeleteFunc(m.Claims, rec.succeeds), lowest, isTaken)
	var own []directory.PortClaim
	for _, p := range ports {
		port := directory.FallbackPort{Number: p.Published, Protocol: p.Protocol}
		m.Wanted[port] = true
		if p.Published < lowest && rec.HostConfig.NetworkMode != network.NetworkHost {
			own = append(own, directory.PortClaim{Port: port})
		}
	}
	after := directory.AssignFallbacks(slices.Concat(before, own), lowest, isTaken)
	var moves []directory.FallbackMove
	for i, c := range before {
		if after[i].At != c.At {
			moves = append(moves, directory.FallbackMove{PortClaim: c, To: after[i].At, Where: "this node"})
		}
	}
	return append(warnLowPorts(after[len(before):], lowest), directory.WarnOfFallbacks(moves, directory.DescribeFallbacks)...)
}

// succeeds reports whether a new container will take the place of a claim's owner. Compose creates it under the name
// ID_NAME while the old container NAME still runs, and stops the old one before it starts the new one.
func (rec *record) succeeds(c directory.PortClaim) bool {
	_, replaces := rec.Config.Labels["com.docker.compose.replace"]
	return replaces && c.Owner.IsContainer && strings.HasSuffix(rec.Name, "_"+c.Owner.Name)
}

// warnLowPorts returns the warnings for the published ports that the node's user may not open. A container gets
// its fallback ports only when it starts, so they may still change.
func warnLowPorts(claims []directory.PortClaim, lowest uint16) []string {
	needed, moves := lowest, make([]directory.FallbackMove, len(claims))
	for i, c := range claims {
		needed, moves[i] = min(needed, c.Port.Number), directory.FallbackMove{Port: c.Port, To: c.At}
	}
	warnings := directory.WarnOfFallbacks(moves, func(m directory.FallbackMove) string {
		subject, is, has := "Port", "is", "has"
		if m.IsRange() {
			subject, is, has = "Ports", "are", "have"
		}
		what := fmt.Sprintf("%s published as %s, or the port that 'docker ps' shows", is, m.Ports(m.To))
		if m.To == 0 {
			what = has + " no free fallback port"
		}
		return fmt.Sprintf("%s %s/%s %s: this user may not open ports below %d", subject, m.Span(m.Port.Number), m.Port.Protocol, what, lowest)
	})
	if len(warnings) > 0 {
		warnings[len(warnings)-1] += fmt.Sprintf(". To change that: sudo sysctl net.ipv4.ip_unprivileged_port_start=%d", needed)
	}
	return warnings
}
