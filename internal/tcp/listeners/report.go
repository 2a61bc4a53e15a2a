package listeners

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// A command's parent reports its sockets to the daemon. The daemon may be in another user or PID namespace,
// and then cannot look for itself.

const (
	// reportTimeout limits the wait for a report. The parent may have been suspended.
	reportTimeout = 3 * time.Second
	// maxReport limits a report, in bytes.
	maxReport = 8 << 20
)

// Report answers each connection to a new port of 127.0.0.1 with the result of list as JSON, until stop is called.
func Report(list func() ([]Socket, error)) (at netip.AddrPort, stop func(), err error) {
	ln, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		return at, nil, err
	}
	go func() {
		for {
			c, err := serving.Accept(context.Background(), budget.API, ln.Accept, nil)
			if err != nil {
				return
			}
			var r report
			if r.Sockets, err = list(); err != nil {
				r.Error = err.Error()
			}
			_ = c.SetDeadline(time.Now().Add(reportTimeout)) // the client notices errors
			_ = json.NewEncoder(c).Encode(r)
			_ = c.Close()
		}
	}()
	return serving.AddrPort(ln.Addr()), func() { _ = ln.Close() }, nil
}

type report struct {
	Sockets []Socket
	Error   string `json:",omitempty"`
}

// Ask returns the sockets that [Report] reports at an address.
func Ask(at netip.AddrPort) ([]Socket, error) {
	c, err := net.DialTimeout("tcp", at.String(), reportTimeout)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(reportTimeout)) // it fails only if c is closed
	var r report
	switch err := json.NewDecoder(io.LimitReader(c, maxReport)).Decode(&r); {
	case err != nil:
		return nil, errors.New(`"ovnd run" does not answer: it may be suspended`)
	case r.Error != "":
		return nil, errors.New(r.Error)
	}
	return r.Sockets, nil
}
