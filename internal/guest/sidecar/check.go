package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// A Check asks an application on localhost for an HTTP status, as an httpGet probe of Kubernetes does.
type Check struct {
	Port uint16 // 0: the application's first TCP port
	Path string // with the query
}

// ParseCheck reads /PATH or :PORT/PATH.
func ParseCheck(text string) (c Check, err error) {
	i := strings.Index(text, "/")
	port, hasPort := strings.CutPrefix(text[:max(i, 0)], ":")
	hasHost := i > 0 && !hasPort
	if i < 0 || hasHost {
		return c, errors.New("want /PATH or :PORT/PATH, such as /healthz")
	}
	if hasPort {
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return c, fmt.Errorf("%q is not a port from 1 to 65535", port)
		}
		c.Port = uint16(n)
	}
	c.Path = text[i:]
	if _, err := url.ParseRequestURI(c.Path); err != nil {
		return c, fmt.Errorf("invalid path: %w", errors.Unwrap(err))
	}
	return c, nil
}

// client follows no redirect, and ignores the proxies of the environment.
var client = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true, MaxResponseHeaderBytes: 64 << 10},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// Run returns nil if the application answers with a status from 200 to 399. firstPort is the default for
// Port, or 0 if the application has no TCP port.
func (c Check) Run(ctx context.Context, firstPort uint16) error {
	port := cmp.Or(c.Port, firstPort)
	if port == 0 {
		return fmt.Errorf("the service has no TCP port: give --service-check :PORT%s", c.Path)
	}
	var refused error
	for _, host := range []string{"127.0.0.1", "::1"} { // an image may not define localhost
		err := c.get(ctx, host, port)
		if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "dial" {
			return err
		}
		refused = cmp.Or(refused, err)
	}
	return refused
}

func (c Check) get(ctx context.Context, host string, port uint16) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(host, strconv.Itoa(int(port)))+c.Path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "ovnd-probe")
	answer, err := client.Do(req)
	if err != nil {
		return err
	}
	_ = answer.Body.Close() // only the status counts
	if answer.StatusCode < http.StatusOK || answer.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("GET %s: status %d", req.URL.Path, answer.StatusCode)
	}
	return nil
}

var (
	errNotBound = errors.New("the application listens on none of its UDP ports")
	// ErrOnlyTCP is the error of [UDPCheck.Run] for an application whose TCP clients need not wait.
	ErrOnlyTCP = fmt.Errorf("%w yet", errNotBound)
)

// A UDPCheck is the default check of an application's UDP ports. It sends nothing, because no datagram is harmless to
// every server. It is not safe for concurrent use.
type UDPCheck struct {
	HasTCP bool // a TCP port shows when the application has ended

	ports map[uint16]bool
	began time.Time
	bound bool // the application has bound a port at some time
}

// Add adds a port of the machine.
func (c *UDPCheck) Add(port uint16) {
	if c.ports == nil {
		c.ports = make(map[uint16]bool)
	}
	c.ports[port] = true
}

// Run returns an error until the application binds one of the ports, but for at most [listeners.Patience] after the first
// call. Without HasTCP, Run also returns an error after the application has closed all the ports.
func (c *UDPCheck) Run(now time.Time) error {
	if c.began.IsZero() {
		c.began = now
	}
	overdue := !c.bound && now.Sub(c.began) >= listeners.Patience
	if started := c.bound || overdue; len(c.ports) == 0 || c.HasTCP && started {
		return nil
	}
	bound, isKnown := c.isBound()
	c.bound = c.bound || bound
	if bound || overdue || !isKnown {
		return nil
	}
	if c.HasTCP {
		return ErrOnlyTCP
	}
	return errNotBound
}

// IsClosed reports whether the application is known to listen on none of the ports.
func (c *UDPCheck) IsClosed() bool {
	bound, isKnown := c.isBound()
	return isKnown && !bound
}

func (c *UDPCheck) isBound() (bound, isKnown bool) {
	sockets, err := listeners.Below(os.Getpid())
	return listeners.AnyAt(sockets, "udp", c.ports), err == nil
}
