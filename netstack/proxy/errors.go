package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"syscall"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// Replies of RFC 1928 §6.
const (
	replySucceeded          = 0
	replyFailure            = 1
	replyNotAllowed         = 2
	replyNetworkUnreachable = 3
	replyHostUnreachable    = 4
	replyRefused            = 5
	replyTTLExpired         = 6
	replyNoCommand          = 7
	replyNoAddressType      = 8
)

// A failure is an error in the form of each protocol.
type failure struct {
	reply  byte
	status int
	kind   string // RFC 9209 §2.3
}

// failureOf returns the failure for an error of a Dialer.
func failureOf(err error) failure {
	var netErr net.Error
	switch {
	case errors.Is(err, neterr.ErrNoName):
		return failure{replyHostUnreachable, http.StatusBadGateway, "dns_error"}
	case errors.Is(err, neterr.ErrUnavailable), cerrdefs.IsUnavailable(err):
		return failure{replyHostUnreachable, http.StatusServiceUnavailable, "destination_unavailable"}
	case errors.Is(err, neterr.ErrForbidden), cerrdefs.IsPermissionDenied(err):
		return failure{replyNotAllowed, http.StatusForbidden, "destination_ip_prohibited"}
	case neterr.Is(err, syscall.ECONNREFUSED), neterr.Is(err, syscall.ECONNRESET):
		return failure{replyRefused, http.StatusBadGateway, "connection_refused"}
	case neterr.Is(err, syscall.ENETUNREACH), neterr.Is(err, syscall.ENETDOWN):
		return failure{replyNetworkUnreachable, http.StatusBadGateway, "destination_ip_unroutable"}
	case neterr.Is(err, syscall.EHOSTUNREACH), neterr.Is(err, syscall.EHOSTDOWN):
		return failure{replyHostUnreachable, http.StatusBadGateway, "destination_ip_unroutable"}
	case errors.Is(err, context.DeadlineExceeded), neterr.Is(err, syscall.ETIMEDOUT), errors.As(err, &netErr) && netErr.Timeout():
		return failure{replyTTLExpired, http.StatusGatewayTimeout, "connection_timeout"}
	case budget.IsShortage(err):
		return failure{replyFailure, http.StatusServiceUnavailable, "connection_limit_reached"}
	case errors.Is(err, errNoResponse):
		return failure{replyFailure, http.StatusBadGateway, "http_protocol_error"}
	}
	return failure{replyFailure, http.StatusInternalServerError, "proxy_internal_error"}
}
