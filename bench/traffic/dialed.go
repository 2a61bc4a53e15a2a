package traffic

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
)

// flushTimeout limits how long a dialed flow waits for its last bytes to arrive.
const flushTimeout = 5 * time.Second

// A DialFunc opens a connection that has a CloseWrite method.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// RunDialed is Run for a Spec with TCPFlows, on the connections of a network stack in this process.
// The stack chooses the congestion control.
func (s *Source) RunDialed(ctx context.Context, dial DialFunc) error {
	to := s.spec.To
	if s.spec.Reverse {
		to = TransferAddr(to)
	}
	g, flows := errgroup.WithContext(ctx)
	for flow := range s.spec.TCPFlows {
		g.Go(func() error {
			conn, err := dial(flows, "tcp", to.String())
			if err != nil {
				return err
			}
			if s.spec.Reverse {
				return s.download(flows, conn)
			}
			defer conn.Close()
			defer onEnd(flows, func() { _ = conn.SetWriteDeadline(time.Now()) })()
			if err := s.pour(flows, flow, conn.Write); err != nil {
				return err
			}
			return flush(conn)
		})
	}
	return stopped(ctx, g.Wait())
}

// flush waits until the sink has read everything. The stack ends with this process, and so would
// the data in its buffers.
func flush(conn net.Conn) error {
	half, ok := conn.(interface{ CloseWrite() error })
	if !ok {
		return fmt.Errorf("%T has no half-close", conn)
	}
	if err := half.CloseWrite(); err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(flushTimeout))
	_, err := io.Copy(io.Discard, conn)
	return err
}
