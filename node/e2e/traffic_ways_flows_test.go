package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The checks of TestWays that need no disruption.

func localAddr(conn net.Conn) netip.AddrPort {
	return netip.MustParseAddrPort(conn.LocalAddr().String())
}

// checkServerFirst: a TCP server greets a silent client. A UDP server calls a socket that has never sent anything,
// from the address that its clients use.
func checkServerFirst(c wayCell) error {
	return c.withFlow(func(conn net.Conn) error {
		if c.proto == "tcp" {
			return nil // dial has read the greeting
		}
		var phone *net.UDPConn
		err := c.swarm.inside(c.from, func() (err error) {
			phone, err = net.ListenUDP("udp4", &net.UDPAddr{IP: localAddr(conn).Addr().AsSlice()})
			return err
		})
		if err != nil {
			return err
		}
		defer phone.Close()
		sendCommand(conn, "call "+phone.LocalAddr().String())
		_ = phone.SetReadDeadline(time.Now().Add(c.patience))
		_, caller, err := phone.ReadFromUDPAddrPort(make([]byte, 64))
		if err != nil {
			return fmt.Errorf("%w: %w", errLost, err)
		}
		if caller != c.addr {
			return fmt.Errorf("%w: the server at %v calls from %v", errOtherPort, c.addr, caller)
		}
		return nil
	})
}

// checkSourceAddr: the server sees the client's own address. On loopback that would be the server's own machine.
func checkSourceAddr(c wayCell) error {
	return c.withFlow(func(conn net.Conn) error {
		seen, err := c.describe(conn)
		if own := localAddr(conn).Addr(); err == nil && (seen.addr != own.String() || own.IsLoopback()) {
			err = fmt.Errorf("%w: the server sees %s instead of %s", errOtherAddr, seen.addr, own)
		}
		return err
	})
}

// checkSourcePort: the server sees the client's own port, also if one UDP socket asks two ports of the server.
func checkSourcePort(c wayCell) error {
	dialer := net.Dialer{Control: reuseAddr}
	ports := []uint16{c.addr.Port()}
	if c.proto == "udp" && c.secondPort != 0 {
		ports = append(ports, c.secondPort)
	}
	for _, port := range ports {
		conn, err := c.dialWith(dialer, netip.AddrPortFrom(c.addr.Addr(), port))
		if err != nil {
			return err
		}
		defer conn.Close() //nolint:gocritic // both stay open
		seen, err := c.describe(conn)
		if err != nil {
			return err
		}
		if own := localAddr(conn).Port(); seen.port != int(own) {
			return fmt.Errorf("%w: the server at port %d sees %d instead of %d", errOtherPort, port, seen.port, own)
		}
		dialer.LocalAddr = conn.LocalAddr()
	}
	return nil
}

// checkMarks: DSCP and ECN of each datagram arrive, in both directions. For TCP, Linux shows only the client's DSCP.
func checkMarks(c wayCell) error {
	const expedited, ect0, congested = 0xb8, 2, 3
	conn, err := c.dialWith(net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		return setRawOption(raw, unix.IPPROTO_IP, unix.IP_TOS, expedited)
	}}, c.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := c.expectMarks(conn, expedited); err != nil || c.proto == "tcp" {
		return err
	}
	for _, marks := range []int{expedited | ect0, congested, 0} {
		if err := errors.Join(setOption(conn, unix.IPPROTO_IP, unix.IP_TOS, marks), c.expectMarks(conn, marks)); err != nil {
			return err
		}
	}
	return errors.Join(c.expectAnswerMarks(conn, "mark", serverMarks), c.expectAnswerMarks(conn, "describe", 0))
}

func (c wayCell) expectMarks(conn net.Conn, want int) error {
	seen, err := c.describe(conn)
	if err == nil && seen.marks != want {
		err = fmt.Errorf("%w: the server gets %#x instead of %#x", errUnmarked, seen.marks, want)
	}
	return err
}

func (c wayCell) expectAnswerMarks(conn net.Conn, command string, want int) error {
	if err := setOption(conn, unix.IPPROTO_IP, unix.IP_RECVTOS, 1); err != nil {
		return err
	}
	sendCommand(conn, command)
	_ = conn.SetReadDeadline(time.Now().Add(c.patience))
	oob := make([]byte, 64)
	_, n, _, _, err := conn.(*net.UDPConn).ReadMsgUDP(make([]byte, 64), oob)
	if got := controlValue(oob[:n], unix.IPPROTO_IP, unix.IP_TOS); err == nil && got != want {
		err = fmt.Errorf("%w: the client gets %#x instead of %#x", errUnmarked, got, want)
	}
	return err
}

func checkAllSizes(c wayCell) error { return checkSizes(c.dial, cmp.Or(c.tasks, 2), maxDatagram) }

// checkChangingSizes: TCP connections that carry small messages and bulk data in turn lose nothing. A proxied one
// leaves its stack's event loop each time, and returns.
func checkChangingSizes(c wayCell) error {
	const connections = 20
	sizes := slices.Repeat(slices.Concat(slices.Repeat([]int{100}, 30), slices.Repeat([]int{maxDatagram}, 3)), 3)
	var all errgroup.Group
	for range connections {
		all.Go(func() error { return checkFlow(c.dial, sizes, maxDatagram) })
	}
	return all.Wait()
}

// hasLargeBuffers reports whether a socket of this machine can hold a burst.
func hasLargeBuffers(t *testing.T) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, socketBuffer) // the size shows the result
	size, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)
	return size >= 2*socketBuffer // Linux doubles the value
}

// checkBurst: all answers arrive that a server sends without a pause.
func checkBurst(c wayCell) error {
	return c.withFlow(func(conn net.Conn) error {
		if udp, ok := conn.(*net.UDPConn); ok {
			_ = udp.SetReadBuffer(socketBuffer) // the answers get lost if it fails
		}
		sendCommand(conn, "burst")
		for i := range burstLen {
			if _, err := c.receive(conn); err != nil {
				counters, dropsErr := c.swarm.drops()
				return fmt.Errorf("%d of %d answers have arrived, and the nodes have dropped %v: %w", i, burstLen, counters, errors.Join(err, dropsErr))
			}
		}
		return nil
	})
}

// checkDropsCounted floods a suspended node. Each datagram has to reach the server's socket, or count as a drop.
func checkDropsCounted(c wayCell) error {
	const floodLen = 5000 // more than a socket's buffer holds
	return c.withFlow(func(conn net.Conn) error {
		before, err := c.tally(conn)
		if err != nil {
			return err
		}
		err = c.swarm.bottleneck(c.wayRoute).whileStopped(func() error {
			for range floodLen {
				sendCommand(conn, "flood "+strings.Repeat("x", 1000))
			}
			return nil
		})
		if err != nil {
			return err
		}
		c.patience = 200 * time.Millisecond // a question can get lost behind the flood
		return eventually.Within(dialPatience).Poll(func() error {
			now, err := c.tally(conn)
			if err != nil {
				return err
			}
			maps.DeleteFunc(now, func(key string, n int) bool { return n == before[key] })
			sum := 0
			for key := range now {
				now[key] -= before[key]
				sum += now[key]
			}
			if sum < floodLen {
				return fmt.Errorf("%w: %d of %d datagrams are missing from %v", errUncounted, floodLen-sum, floodLen, now)
			}
			return nil
		})
	})
}

// tally returns the nodes' drops, and the datagrams of floods that have reached the flow's server.
func (c wayCell) tally(conn net.Conn) (map[string]int, error) {
	arrived, err := c.ask(conn, "count")
	if err != nil {
		return nil, err
	}
	counters, err := c.swarm.drops()
	if err == nil {
		counters["arrived"], err = strconv.Atoi(arrived)
	}
	return counters, err
}

// checkFullTables: each UDP way gets more finished exchanges than one client may have, and all ways together more
// than a node's table holds. Each is answered, an older stream goes on, and new flows still open, also for TCP.
func checkFullTables(c wayCell) error {
	const exchanges, atOnce, firstPort = 11_200, 32, 10_000
	return c.withFlow(func(stream net.Conn) error {
		view, err := c.describe(stream)
		for done := 0; c.proto == "udp" && done < exchanges && err == nil; done += atOnce {
			if err = errors.Join(c.expectView(stream, view), c.askFromPorts(firstPort+done, atOnce)); err != nil {
				return fmt.Errorf("after %d exchanges: %w", done, err)
			}
		}
		if err != nil {
			return err
		}
		<-c.disrupt()
		if err := c.expectView(stream, view); err != nil {
			return fmt.Errorf("the older stream: %w", err)
		}
		return c.checkNewFlow()
	})
}

// askFromPorts asks one question from each of n ports. The ways of one client share the ports.
func (c wayCell) askFromPorts(first, n int) error {
	conns := make([]net.Conn, 0, n)
	defer func() {
		for _, conn := range conns {
			conn.Close()
		}
	}()
	err := c.swarm.inside(c.from, func() error {
		for port := first; port < first+n; port++ {
			conn, err := (&net.Dialer{LocalAddr: &net.UDPAddr{Port: port}, Control: reuseAddr}).Dial("udp4", c.addr.String())
			if err != nil {
				return err
			}
			conns = append(conns, conn)
			sendCommand(conn, "describe")
		}
		return nil
	})
	for i := 0; i < len(conns) && err == nil; i++ {
		_, err = c.receive(conns[i])
	}
	return err
}
