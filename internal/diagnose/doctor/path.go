//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
)

// This is path MTU discovery at the packetization layer (RFC 8899), independent of the
// kernel's state. It sends packets of several sizes at once with DF set. The largest
// one that is answered shows the path MTU. This also finds black holes, where routers
// send no ICMP errors.

// largestProbe is the largest tested packet in bytes. Larger packets would gain
// nothing.
const largestProbe = 9216

// A pathMTU is a measurement, in bytes.
type pathMTU struct {
	least, most int // the path takes least; it may take up to most
	open        bool
	by          string // how it was measured
}

// A prober sends packets of given sizes to one peer and collects the answers. It has an
// open descriptor until close.
type prober interface {
	// send sends a packet of size bytes, IP header included, as number n.
	send(n, size int) error
	// receive returns the number of a packet that was answered; unix.EAGAIN
	// means that there is none.
	receive() (n int, err error)
	fd() int
	close()
	// name of the method, for the report.
	name() string
	// rounds is the maximum number of rounds, and batch the maximum number of packets
	// in one, because answers may be rate-limited.
	rounds() int
	batch() int
}

var errNoAnswer = errors.New("no answer: ICMP is dropped on the path")

// measurePath finds the largest packet, up to link bytes, that gets to addr.
func measurePath(ctx context.Context, addr netip.Addr, link int) (pathMTU, error) {
	err := errNoAnswer
	for _, open := range []func(netip.Addr) (prober, error){openEcho, openClosedPort} {
		p, openErr := open(addr)
		if openErr != nil {
			err = openErr
			continue
		}
		m, searchErr := search(ctx, p, smallest(addr), link)
		p.close()
		if searchErr == nil {
			return m, nil
		}
		err = searchErr
	}
	return pathMTU{}, err
}

// smallest returns a packet size that every path takes: for IPv6 by RFC 8200 §5, for
// IPv4 what every host has to reassemble (RFC 791 §3.1).
func smallest(addr netip.Addr) int {
	if addr.Is6() {
		return encap.MinMTU6
	}
	return 576
}

// An attempt is one round of probes.
type attempt struct {
	sizes    []int
	answered []bool
}

// Waits for a round's answers.
const (
	shortestWait = 200 * time.Millisecond // an answer of a busy machine is late
	firstWait    = 600 * time.Millisecond
)

// search finds the path MTU between low and high.
func search(ctx context.Context, p prober, low, high int) (pathMTU, error) {
	low = min(low, high)
	m := pathMTU{by: p.name()}
	wait, first := firstWait, firstSizes(low, high, p.batch())
	for round := range p.rounds() {
		sizes := first
		if round > 0 {
			sizes = between(m.least, m.most, p.batch())
		}
		a, rtt, err := exchange(ctx, p, round*maxBatch, sizes, wait)
		if err != nil {
			return m, err
		}
		if !slices.Contains(a.answered, true) && round == 0 {
			return m, errNoAnswer
		}
		m.narrow(a, high)
		if m.open || m.least >= m.most {
			break
		}
		wait = min(max(4*rtt, shortestWait), firstWait)
	}
	return m, nil
}

// firstSizes returns the smallest and the largest size, and common MTUs between them:
// Ethernet, PPPoE (RFC 4638), clouds, tunnels and WireGuard.
func firstSizes(low, high, batch int) []int {
	sizes := []int{high, low}
	for _, s := range []int{1500, 1492, 1460, 1420, 1400, 1280, 8901} {
		if s > low && s < high && len(sizes) < batch {
			sizes = append(sizes, s)
		}
	}
	slices.Sort(sizes)
	return slices.Compact(sizes)
}

// between returns up to n sizes above least, up to most, at equal distances.
func between(least, most, n int) []int {
	sizes := make([]int, 0, n)
	for i := range n {
		sizes = append(sizes, least+(most-least)*(i+1)/n)
	}
	sizes = slices.Compact(sizes)
	if len(sizes) > 0 && sizes[0] == least {
		sizes = sizes[1:]
	}
	return sizes
}

// narrow updates the bounds with a round's answers. high is the link's MTU.
func (m *pathMTU) narrow(a attempt, high int) {
	if m.most == 0 {
		m.most = high
	}
	for i, size := range a.sizes {
		if a.answered[i] {
			m.least = max(m.least, size)
		}
	}
	for i, size := range a.sizes {
		if !a.answered[i] && size > m.least {
			m.most = min(m.most, size-1)
		}
	}
	m.most = max(m.most, m.least)
	m.open = m.least == largestProbe
}

// maxBatch is the maximum number of packets in a round.
const maxBatch = 16

// exchange sends packets of these sizes, numbered from first on, each twice
// unless it is answered, and waits for the answers.
func exchange(ctx context.Context, p prober, first int, sizes []int, wait time.Duration) (attempt, time.Duration, error) {
	a := attempt{sizes: sizes, answered: make([]bool, len(sizes))}
	began := time.Now()
	var rtt time.Duration
	for round := range 2 {
		for i, size := range sizes {
			skipRetry := round > 0 && p.batch() < maxBatch
			if a.answered[i] || skipRetry {
				continue
			}
			// A device returns EMSGSIZE or ENOBUFS when it drops a packet.
			if err := p.send(first+i, size); err != nil && !errors.Is(err, unix.EMSGSIZE) && !errors.Is(err, unix.ENOBUFS) {
				return a, 0, fmt.Errorf("probe of %d bytes: %w", size, err)
			}
		}
		deadline := began.Add(time.Duration(round+1) * wait / 2)
		for slices.Contains(a.answered, false) {
			if ctx.Err() != nil {
				return a, 0, fmt.Errorf("not measured in time: %w", ctx.Err())
			}
			n, err := nextAnswer(p, time.Until(deadline))
			if errors.Is(err, unix.EAGAIN) {
				// Check the time last: answers may have arrived while this process did not run.
				if time.Now().Before(deadline) {
					continue
				}
				break
			}
			if err != nil {
				return a, 0, err
			}
			n -= first
			if n >= 0 && n < len(sizes) && !a.answered[n] {
				a.answered[n] = true
				rtt = max(rtt, time.Since(began))
			}
		}
	}
	return a, rtt, nil
}

// nextAnswer returns the number of an answered packet, -1 for an unrelated packet, or
// unix.EAGAIN if nothing has arrived.
func nextAnswer(p prober, wait time.Duration) (int, error) {
	n, err := p.receive()
	if errors.Is(err, unix.EAGAIN) {
		if err = poll(p.fd(), unix.POLLIN|unix.POLLERR, int(max(wait, 0).Milliseconds())+1); err == nil {
			n, err = p.receive()
		}
	}
	return n, err
}
