package dataplane

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

func tcpFlow(local, remote string) flowtrack.Flow {
	return flowtrack.Flow{Protocol: encap.ProtocolTCP, Local: endOf(local), Remote: endOf(remote)}
}

func TestAbortResetsBothEnds(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		host := r.host(lan.Profile{})
		a := r.port("a", "10.0.0.2", PortConfig{Host: host})
		r.port("b", "10.0.0.3", PortConfig{})
		host.Abort(func(_, remote netip.Addr) bool { return remote == ipOf("10.0.0.20") })
		r.send(a, "ACK 10.0.0.2:1000 > 10.0.0.20:80")
		r.expect("a: RST 10.0.0.20:80 > 10.0.0.2:1000", "n2: RST 10.0.0.2:1000 > 10.0.0.20:80")
		r.send(a, udpOut, "RST 10.0.0.2:1000 > 10.0.0.20:80", "ACK 10.0.0.2:1000 > 10.0.0.3:80")
		r.expect("n2: "+udpOut, "n2: RST 10.0.0.2:1000 > 10.0.0.20:80", "b: ACK 10.0.0.2:1000 > 10.0.0.3:80")
	})
}

func TestProbesReachOnlyTheirHost(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		host := r.host(lan.Profile{})
		r.port("a", "10.0.0.2", PortConfig{Host: host})
		r.port("b", "10.0.0.3", PortConfig{})
		flows := []flowtrack.Flow{tcpFlow("10.0.0.2:1000", "10.0.0.20:80"), tcpFlow("10.9.0.2:1000", "10.9.0.3:80")}
		equal(t, "probes", r.ProbeConnections(t.Context(), host, flows, 0), 1)
		r.expect("a: ACK 10.0.0.20:80 > 10.0.0.2:1000")

		r.stop()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		equal(t, "probes of a stopped switch", r.ProbeConnections(ctx, host, flows, 0), 0)
	})
}
