package stacklink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// minPing is the size of an echo request without data, with its IPv4 header.
const minPing = header.IPv4MinimumSize + header.ICMPv4MinimumSize

// Ping sends an echo request of size bytes, IP header included, and returns the time until
// the answer. The time is never 0, which callers take for no answer, even if the clock has not moved.
func Ping(ctx context.Context, s *stack.Stack, from, to netip.Addr, size int) (time.Duration, error) {
	if !to.Is4() {
		return 0, fmt.Errorf("ping %s: networks carry pings over IPv4 only", to)
	}
	queue := &waiter.Queue{}
	ep, err := s.NewEndpoint(icmp.ProtocolNumber4, ipv4.ProtocolNumber, queue)
	if err != nil {
		return 0, ToError(err)
	}
	defer ep.Close()
	entry, answered := waiter.NewChannelEntry(waiter.ReadableEvents | waiter.EventErr | waiter.EventHUp)
	queue.EventRegister(&entry)
	defer queue.EventUnregister(&entry)
	if err := ep.Bind(tcpip.FullAddress{NIC: NIC, Addr: ToAddr(from)}); err != nil { // this chooses the identifier
		return 0, ToError(err)
	}
	request := header.ICMPv4(make([]byte, max(size, minPing)-header.IPv4MinimumSize))
	request.SetType(header.ICMPv4Echo)
	request.SetSequence(1)
	begin := time.Now()
	if _, err := ep.Write(bytes.NewReader(request), tcpip.WriteOptions{To: &tcpip.FullAddress{NIC: NIC, Addr: ToAddr(to)}}); err != nil {
		return 0, ToError(err)
	}
	for {
		select {
		case <-answered:
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return 0, syscall.ETIMEDOUT
			}
			return 0, ctx.Err()
		}
		_, err := ep.Read(&bytes.Buffer{}, tcpip.ReadOptions{})
		if err == nil {
			return max(time.Since(begin), time.Microsecond), nil
		}
		if _, again := err.(*tcpip.ErrWouldBlock); !again {
			return 0, ToError(err)
		}
	}
}
