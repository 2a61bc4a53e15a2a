package dataplane

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestPortOfExternalVTEP(t *testing.T) {
	useLoopback(t)
	calltest.ChecksDescriptors(t)
	sw := must(New(Config{Underlay: rigAddr, Workers: 1}))
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { sw.Run(ctx) })
	defer running.Wait()
	defer cancel()
	own := netip.AddrPortFrom(rigAddr.Addr(), 8472)
	listen := func(at netip.AddrPort) (*net.UDPConn, error) {
		return net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	}
	usePort := func(port uint16) {
		sw.SetNetwork(&directory.Snapshot{
			ID: "net", VNI: rigVNI, Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix("10.0.0.0/24")}},
			StaticVTEPs: []directory.StaticVTEP{{VTEP: ext, Port: port, Learn: true}},
		})
	}
	addr := ipOf("10.0.0.2")
	must(sw.AddStackPort(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}, MAC: encap.EndpointMAC(addr), Deliver: func([]byte, int) {}}))

	otherProgram := must(listen(own))
	usePort(own.Port())
	eventually.True(t, "the port is reported", func() bool {
		list := sw.VTEPProblems()
		return len(list) == 1 && errors.Is(list[0].PortError, unix.EADDRINUSE)
	})
	otherProgram.Close()
	eventually.True(t, "the port is opened", func() bool { return len(sw.VTEPProblems()) == 0 })

	for _, from := range []netip.Addr{ext, n7, n7, n7} {
		conn := must(listen(netip.AddrPortFrom(from, 0)))
		must(conn.WriteToUDPAddrPort(inVXLAN(buildFrame(udpIn)), own))
		must(conn.WriteToUDPAddrPort([]byte("short"), own))
		conn.Close()
	}
	eventually.True(t, "only the VTEP's packet is delivered", func() bool {
		l := sw.Stats().Total
		return l.PortOut.Packets == 1 && l.Closed() && maps.Equal(l.Drops, map[string]uint64{"bad_vxlan": 4, "unknown_vtep": 3})
	})
	equal(t, "the stranger is reported", slices.Contains(sw.VTEPProblems(), directory.VTEPProblem{VTEP: n7, VNI: rigVNI, Unknown: true}), true)

	usePort(own.Port() + 1)
	eventually.NoError(t, "the old port is free", func() (err error) { otherProgram, err = listen(own); return err })
	usePort(own.Port())
	eventually.True(t, "the old port is tried again", func() bool { return sw.retrier.ports.errorOf(own.Port()) != nil })
	otherProgram.Close()
	usePort(own.Port())
	eventually.NoError(t, "a port is open at the end", func() error { return sw.retrier.ports.errorOf(own.Port()) })
}
