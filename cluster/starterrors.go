package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/moby/moby/v2/errdefs"
	"github.com/moby/swarmkit/v2/ca"
	swarmnode "github.com/moby/swarmkit/v2/node"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// explain adds a remedy to errors that users may see.
func explain(err error, sc startConfig) error {
	var cert x509.CertificateInvalidError
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		return nil
	case errors.Is(err, swarmnode.ErrInvalidUnlockKey):
		return errSwarmLocked
	case errors.As(err, &cert) && cert.Reason == x509.Expired && time.Now().Before(cert.Cert.NotBefore):
		return fmt.Errorf("this machine's clock is slow: it shows %s, and the swarm's certificate is valid from %s: set the clock",
			time.Now().UTC().Format(time.RFC3339), cert.Cert.NotBefore.Format(time.RFC3339))
	case errors.As(err, &cert) && cert.Reason == x509.Expired:
		return errCertExpired
	case strings.Contains(err.Error(), "remote CA does not match fingerprint") || strings.Contains(err.Error(), "A valid join token is necessary"):
		return badToken(err)
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%s is in use: stop what listens there (another ovnd, or dockerd in swarm mode) or choose another address or port with --listen-addr: %w", sc.ListenAddr, err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("%s is not an address of this machine: correct --advertise-addr or --listen-addr: %w", sc.ListenAddr, err)
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("the state directory's disk is full: free space there: %w", err)
	case managerAway(err) && ProxyError() != nil:
		return fmt.Errorf("%w; %w", err, ProxyError())
	}
	return err
}

// checkToken returns an error for a malformed join token.
func checkToken(token string) error {
	if _, err := ca.ParseJoinToken(token); err != nil {
		return errdefs.InvalidParameter(badToken(errors.New("invalid join token"))) // err may be about a part of it
	}
	return nil
}

// badToken adds to err how to get the current token.
func badToken(err error) error {
	return fmt.Errorf(`%w: "docker swarm join-token worker" on a manager prints the current one`, err)
}

// managerAway reports whether a start failed because no manager answered, or none leads the
// swarm yet. Another try may succeed.
func managerAway(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded ||
		code == codes.Unknown && strings.Contains(err.Error(), errNoLeader.Error())
}

func joinTimeoutError(joinAddr string) error {
	if joinAddr == "" {
		return fmt.Errorf("the swarm did not start within %v", joinTimeout)
	}
	return fmt.Errorf("timeout was reached before node joined: no manager answered at %s within %v: check the address, that the manager runs, and that TCP port %s is open", joinAddr, joinTimeout, portOf(joinAddr))
}

func portOf(hostport string) string {
	_, port, _ := net.SplitHostPort(hostport)
	return port
}
