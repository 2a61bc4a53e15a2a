package sessions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
)

const (
	// dialTimeout limits the attempts to connect to all addresses of a name.
	dialTimeout = 10 * time.Second
	// maxWarnings limits the different warnings of one session.
	maxWarnings = 256
)

// Endpoint returns the endpoint by which the hub's sessions reach networks.
func (h *Hub) Endpoint(networks endpoint.Networks) *endpoint.Endpoint {
	return &endpoint.Endpoint{Networks: networks, Names: h.cfg.Names, Egress: h.cfg.Egress, DialTimeout: dialTimeout}
}

// A dialer connects for the clients of proxies and forwards. It implements [proxy.Dialer].
type dialer struct{ endpoint *endpoint.Endpoint }

func (h *Hub) dialer(networks endpoint.Networks) dialer { return dialer{h.Endpoint(networks)} }

// namedDialer returns the dialer for a destination that the user has named on the networks, as with
// forward and nc. It never asks the machine's resolver, which may know another machine by that name.
func (h *Hub) namedDialer(networks endpoint.Networks, warn func(text string)) dialer {
	d := h.dialer(networks)
	d.endpoint.NoOutsideNames = true
	d.endpoint.Warn = warn
	return d
}

// warnOnce returns a function that logs each distinct warning once, and sends it to the client of a session. The function
// ignores all warnings after the first maxWarnings.
func (h *Hub) warnOnce(to notices) func(text string) {
	var mu sync.Mutex
	told := make(map[string]bool)
	return func(text string) {
		mu.Lock()
		defer mu.Unlock()
		if told[text] || len(told) == maxWarnings {
			return
		}
		told[text] = true
		h.cfg.Log.Warn("ambiguous name", "warning", text)
		to.Notify("warning: " + text)
	}
}

// DialContext implements [proxy.Dialer].
func (d dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	name, port, err := splitTarget(addr)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", addr, neterr.ErrNoName, err)
	}
	conn, err := d.endpoint.Dial(ctx, network, name, port)
	switch {
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, context.DeadlineExceeded):
		return nil, fmt.Errorf("%s: no answer: %w", addr, err)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	return conn, nil
}

// splitTarget parses NAME:PORT.
func splitTarget(s string) (name string, port uint16, err error) {
	name, portText, err := net.SplitHostPort(s)
	if err != nil || name == "" {
		return "", 0, errors.New("want NAME:PORT")
	}
	if strings.ContainsAny(name, "/ ") {
		return "", 0, errors.New("want NAME:PORT, without a scheme or a path")
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || n == 0 {
		return "", 0, errors.New("want a port from 1 to 65535")
	}
	return name, uint16(n), nil
}

// connectError gives err the class from which the API derives its status code.
func connectError(err error) error {
	switch {
	case errors.Is(err, neterr.ErrNoName):
		return cerrdefs.ErrNotFound.WithMessage(err.Error())
	case errors.Is(err, neterr.ErrForbidden):
		return cerrdefs.ErrPermissionDenied.WithMessage(err.Error())
	case cerrdefs.IsNotFound(err), cerrdefs.IsInvalidArgument(err), cerrdefs.IsPermissionDenied(err):
		return err
	}
	return cerrdefs.ErrUnavailable.WithMessage(err.Error())
}
