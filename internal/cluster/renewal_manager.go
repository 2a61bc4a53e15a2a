package cluster

import (
	"context"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
)

// Open connections of renewProtocol: in all, and from one address.
const (
	maxRenewals       = 256
	maxRenewalsOfAddr = 64
)

// acceptRenewal serves a connection of renewProtocol in the background.
func (l *localNode) acceptRenewal(conn net.Conn) {
	l.renewals.Enter(conn, maxRenewals, maxRenewalsOfAddr)
	go func() {
		defer conn.Close()
		defer l.renewals.Leave(conn)
		if err := l.serveRenewal(conn); err != nil {
			l.log.Debug("a request for a certificate has failed", "from", conn.RemoteAddr(), "error", err)
		}
	}()
}

func (l *localNode) serveRenewal(raw net.Conn) error {
	cred, err := l.Credentials()
	if err != nil {
		return err
	}
	if l.state.validity().excludes(time.Now()) {
		return errManagerNotReady // it renews its own in a moment, and the worker would blame the clocks
	}
	ctx, cancel := context.WithTimeout(context.Background(), renewTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	conn := tls.Server(raw, &tls.Config{
		Certificates: []tls.Certificate{{Certificate: cred.Chain, PrivateKey: cred.Key}},
		ClientAuth:   tls.RequireAnyClientCert, NextProtos: []string{renewProtocol}, MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true,
	})
	if err := conn.Handshake(); err != nil {
		return err
	}
	chain := conn.ConnectionState().PeerCertificates
	if err := verifyAtAnyTime(chain, cred.Roots, cred.ClusterID); err != nil {
		return err
	}
	var req renewRequest
	if err := json.NewDecoder(io.LimitReader(conn, maxRenewMessage)).Decode(&req); err != nil {
		return err
	}
	resp, err := onManager(ctx, l, func(ctx context.Context, ctl swarmapi.ControlClient) (renewResponse, error) {
		return l.answerRenewal(ctx, ctl, chain[0], req)
	})
	if err != nil {
		resp.Refusal = err.Error()
	}
	resp.Time = time.Now()
	return json.NewEncoder(conn).Encode(resp)
}

// verifyAtAnyTime checks that the swarm's CA has issued a node's certificate, whatever its dates are.
func verifyAtAnyTime(chain []*x509.Certificate, roots *x509.CertPool, clusterID string) error {
	leaf := chain[0]
	if !slices.Equal(leaf.Subject.Organization, []string{clusterID}) {
		return errors.New("the certificate belongs to another swarm")
	}
	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: leaf.NotAfter}
	for _, cert := range chain[1:] {
		opts.Intermediates.AddCert(cert)
	}
	_, err := leaf.Verify(opts)
	return err
}

// answerRenewal returns a temporary certificate for the owner of last, or a refusal. An expired key
// alone proves nothing, so it needs a join token too: a manager's if the renewal would make it a manager.
func (l *localNode) answerRenewal(ctx context.Context, ctl swarmapi.ControlClient, last *x509.Certificate, req renewRequest) (resp renewResponse, err error) {
	current, err := getSwarm(ctx, ctl)
	if err != nil {
		return resp, err
	}
	found, err := ctl.GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: last.Subject.CommonName})
	if err != nil && !isNotFound(err) {
		return resp, err
	}
	known := err == nil
	manages := known && slices.Contains([]swarmapi.NodeRole{found.Node.Role, found.Node.Spec.DesiredRole}, swarmapi.NodeRoleManager)
	is := func(token string) bool { return subtle.ConstantTimeCompare([]byte(token), []byte(req.Token)) == 1 }
	needsToken := time.Now().After(last.NotAfter) && !is(current.RootCA.JoinTokens.Manager)
	switch {
	case needsToken && manages:
		return renewResponse{Refusal: needsManagerToken}, nil
	case needsToken && !is(current.RootCA.JoinTokens.Worker):
		return renewResponse{Refusal: needsWorkerToken}, nil
	case !known:
		return renewResponse{Refusal: unknownNode}, nil
	}
	cl := l.storedCluster()
	if cl == nil {
		return resp, errManagerNotReady
	}
	root, err := signingCA(cl, ca.MinNodeCertExpiration)
	if err != nil {
		return resp, err
	}
	resp.Certificate, err = root.ParseValidateAndSignCSR(req.CSR, found.Node.ID, ca.WorkerRole, cl.ID)
	return resp, err
}
