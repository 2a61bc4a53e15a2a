package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/errdefs"
	"github.com/moby/swarmkit/v2/ca"
	swarmnode "github.com/moby/swarmkit/v2/node"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
)

// These messages are Docker's, so that users and scripts recognise them. The error's
// class (errdefs) determines the HTTP status, as in dockerd.
var (
	errNoSwarm         = unavailable(`This node is not part of a swarm`)
	errSwarmExists     = unavailable(`This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.`)
	errJoinTimeout     = unavailable(`Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the "docker info" command to see the current swarm status of your node.`)
	errSwarmLocked     = unavailable(`Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.`)
	errNotInSwarm      = unavailable(`This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.`)
	errManagerNotReady = unavailable(`This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster.`)
	errWorker          = unavailable(`This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.`)
	errNoLeader        = unavailable(`The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online.`)
	errNotLocked       = errdefs.Conflict(errors.New("swarm is not locked"))
	errWrongUnlockKey  = errdefs.InvalidParameter(errors.New("swarm could not be unlocked: invalid key provided"))
)

func unavailable(text string) error { return errdefs.Unavailable(errors.New(text)) }

func invalid(format string, a ...any) error {
	return errdefs.InvalidParameter(fmt.Errorf(format, a...))
}

// isNotFound recognises both the errdefs class and SwarmKit's gRPC status.
func isNotFound(err error) bool {
	return cerrdefs.IsNotFound(err) || status.Code(err) == codes.NotFound
}

// explain adds a remedy to errors that users may see.
func explain(err error, sc startConfig) error {
	var cert x509.CertificateInvalidError
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		return nil
	case errors.Is(err, swarmnode.ErrInvalidUnlockKey) || errors.Is(err, errSwarmLocked):
		return errSwarmLocked
	case errors.As(err, &cert) && cert.Reason == x509.Expired:
		return wrongClock(fmt.Sprintf("a certificate of the swarm is valid from %s to %s", showTime(cert.Cert.NotBefore), showTime(cert.Cert.NotAfter)))
	case strings.Contains(err.Error(), "x509: certificate has expired or is not yet valid"): // gRPC passes on only the text
		return wrongClock("the manager's certificate is not valid at that time")
	case strings.Contains(err.Error(), "remote CA does not match fingerprint") || strings.Contains(err.Error(), "A valid join token is necessary"):
		return badToken(err)
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%s is in use: stop what listens there (another ovnd, or dockerd in swarm mode) or give this node another address with --advertise-addr, or another port with --listen-addr: %w", sc.ListenAddr, err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("%s is not an address of this machine: correct --advertise-addr or --listen-addr: %w", sc.ListenAddr, err)
	case atomicfile.IsDiskFull(err):
		return fmt.Errorf("the state directory's disk is full: free space there: %w", err)
	case isDamage(err) && reserve.Blame("", err) == nil:
		return damaged(fmt.Errorf("swarm/raft in the state directory: %w", err))
	case managerAway(err) && ProxyError() != nil:
		return fmt.Errorf("%w; %w", err, ProxyError())
	}
	return err
}

// isDamage reports whether SwarmKit cannot read its raft log. It has no types for that.
func isDamage(err error) bool {
	return slices.ContainsFunc([]string{"irreparable WAL error", "WAL error cannot be repaired", "failed to decrypt WAL", "failed to open WAL"},
		func(text string) bool { return strings.Contains(err.Error(), text) })
}

// damaged adds a remedy to an error about a file of the node's membership.
func damaged(err error) error {
	return fmt.Errorf(`%w. The node's state is damaged: "ovnd swarm leave --force" deletes its membership, and keeps the volumes. `+
		`Then start it as a new node. If it was the last manager, start it from a backup with --restore`, err)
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
