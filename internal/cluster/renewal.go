package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/connectionbroker"
	"github.com/moby/swarmkit/v2/remotes"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/tcp/clienthello"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A worker whose certificate is not valid now shows it to a manager, by TLS, and gets a temporary
// one for the same node ID. With that it asks SwarmKit's CA for an ordinary renewal, so the leader
// decides about the role and records the new certificate. renewal_manager.go has the other end.

const (
	// renewProtocol is the ALPN name on a manager's port. Each end sends one JSON object.
	renewProtocol = "ovnd-renew/1"
	// maxRenewMessage limits such an object, in bytes.
	maxRenewMessage = 16 << 10
	// renewTimeout limits the exchange with one manager, and SwarmKit's renewal after it.
	renewTimeout = 5 * time.Second
	// renewPatience is how long a command with a join token waits for a manager: after a rest of the
	// whole swarm, they may still be electing a leader.
	renewPatience = 15 * time.Second
)

type renewRequest struct {
	Token string // a join token; needed if the certificate has expired
	CSR   []byte
}

type renewResponse struct {
	Time        time.Time // of the manager's clock
	Certificate []byte    `json:",omitempty"` // PEM
	Refusal     string    `json:",omitempty"` // if there is no certificate; any other text means "try again"
}

// Values of renewResponse.Refusal.
const (
	needsWorkerToken  = "worker-token"
	needsManagerToken = "manager-token"
	unknownNode       = "unknown-node"
)

const asNewNode = `"ovnd down", "ovnd swarm leave" and "ovnd up --join TOKEN %s" make this a new node, with the same volumes`

// joinToken returns the token of the command line if it is for this node's swarm.
func (l *localNode) joinToken() string {
	if l.cfg.JoinAddr == "" || !statedir.HasJoined(l.state.path, l.cfg.JoinToken, l.cfg.JoinAddr) {
		return ""
	}
	return l.cfg.JoinToken
}

// managersOf returns the addresses at which a node with this configuration has known managers.
func (l *localNode) managersOf(sc startConfig) (addrs []string) {
	if sc.JoinedBy != "" {
		addrs = append(addrs, sc.JoinedBy)
	}
	peers, _ := l.state.peers() // the start reports the error
	for _, p := range peers {
		if !slices.Contains(addrs, p.Addr) {
			addrs = append(addrs, p.Addr)
		}
	}
	return addrs
}

// firstManager returns the address of a manager for a message.
func (l *localNode) firstManager(sc startConfig) string {
	return append(l.managersOf(sc), "HOST:PORT")[0]
}

// RenewCertificate replaces the expired certificate of a running worker, by a join token of its swarm. It
// does nothing if the certificate is valid.
func (c *Cluster) RenewCertificate(token string) error { return c.renewRunning(token, renewPatience) }

// renewRunning is renewByManager for a node that runs.
func (c *Cluster) renewRunning(token string, patience time.Duration) error {
	c.control.Lock()
	defer c.control.Unlock()
	ctx, cancel := c.startContext(nil)
	defer cancel()
	r, _ := c.current()
	if r == nil || !c.needsRenewal() {
		return nil
	}
	var err error
	switch {
	case c.state.useSpare():
	case token == "" && c.state.validity().expired(time.Now()):
		return nil // CertificateProblem asks for one
	default:
		err = c.renewByManager(ctx, r.config(), token, patience)
	}
	switch {
	case err == nil:
		r.restart()
		wakeup.Signal(r.renewed)
	case errors.Is(err, errRemoved):
		r.removed()
	}
	return err
}

// needsRenewal reports whether the node's certificate is not valid now, and only a manager can replace it.
func (l *localNode) needsRenewal() bool {
	return l.state.validity().excludes(time.Now()) && !l.state.holdsCA()
}

// renewByManager gets a new certificate from one of the node's managers. While none answers it tries
// again for some time. The error is errRemoved or a *certificateError.
func (l *localNode) renewByManager(ctx context.Context, sc startConfig, token string, patience time.Duration) error {
	failure := errors.New("the node knows no manager")
	delays := backoff.New(minRestartDelay, time.Second)
	for began := time.Now(); ; {
		for _, addr := range l.managersOf(sc) {
			failure = l.renewAt(ctx, addr, token)
			if failure == nil {
				l.log.Info("a manager has replaced this node's certificate, which was not valid at this time", "manager", addr)
				return nil
			}
			if errors.Is(failure, errRemoved) || errors.As(failure, new(*certificateError)) {
				return failure
			}
		}
		if time.Since(began) >= patience || !delays.Wait(ctx) {
			break
		}
	}
	manager := l.firstManager(sc)
	e := invalidCertificate(l.state.validity(), manager, "worker")
	switch {
	case clienthello.IsALPNRefused(failure):
		e.remedy = fmt.Sprintf("The manager at %s runs Docker, and cannot replace the certificate. Give the address of a manager that runs ovnd, or "+asNewNode, manager, manager)
	case token != "":
		e.cause += fmt.Sprintf(". No manager has replaced it (%v)", failure)
		e.remedy = fmt.Sprintf("Start a manager, and run this command again. If the swarm at that address is another one, "+asNewNode, manager)
	}
	return e
}

// renewAt gets a new certificate from the manager at addr, and saves it.
func (l *localNode) renewAt(ctx context.Context, addr, token string) error {
	csr, key, err := ca.GenerateNewCSR()
	if err != nil {
		return err
	}
	resp, err := l.askManager(ctx, addr, renewRequest{Token: token, CSR: csr})
	if wrong, ok := errors.AsType[x509.CertificateInvalidError](err); ok && wrong.Reason == x509.Expired {
		return wrongClock(fmt.Sprintf("the certificate of the manager at %s is valid from %s to %s", addr, showTime(wrong.Cert.NotBefore), showTime(wrong.Cert.NotAfter)))
	}
	if err != nil {
		return err
	}
	if err := l.refusal(resp, addr, token); err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(resp.Certificate, key)
	if err != nil {
		return err
	}
	if err := l.state.keepSpare(); err != nil {
		return err
	}
	return l.renewWith(ctx, addr, &pair)
}

const setClock = "Set the clock that is wrong"

func wrongClock(other string) *certificateError {
	return &certificateError{fmt.Sprintf("This machine's clock shows %s, but %s", showTime(time.Now()), other), setClock}
}

// refusal returns why a manager's response is of no use, or nil.
func (l *localNode) refusal(resp renewResponse, addr, token string) error {
	role := "worker"
	switch {
	case time.Since(resp.Time).Abs() > ca.CertBackdate:
		return wrongClock(fmt.Sprintf("the clock of the manager at %s shows %s", addr, showTime(resp.Time)))
	case resp.Refusal == "":
		return nil
	case resp.Refusal == unknownNode:
		return errRemoved
	case resp.Refusal == needsManagerToken:
		role = "manager"
	case resp.Refusal != needsWorkerToken:
		return fmt.Errorf("manager %s: %q", addr, resp.Refusal)
	}
	e := invalidCertificate(l.state.validity(), addr, role)
	if token != "" {
		e.cause += ". The manager does not accept this join token for this node"
	}
	return e
}

// askManager sends a request to a manager, as the owner of the node's last certificate.
func (l *localNode) askManager(ctx context.Context, addr string, req renewRequest) (resp renewResponse, err error) {
	cred, err := l.state.credentials()
	if err != nil {
		return resp, err
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: cred.Chain, PrivateKey: cred.Key}},
		RootCAs:      cred.Roots, ServerName: ca.ManagerRole, NextProtos: []string{renewProtocol}, MinVersion: tls.VersionTLS13,
	}
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	dial := func(ctx context.Context) (net.Conn, error) { return liveness.Dial(ctx, addr) }
	conn, err := httpconnect.Handshake(ctx, addr, dial, func(ctx context.Context, raw net.Conn) (*tls.Conn, error) {
		conn := tls.Client(raw, config)
		return conn, conn.HandshakeContext(ctx)
	})
	if err != nil {
		return resp, err
	}
	defer conn.Close() //nolint:errcheck // the response was read
	defer context.AfterFunc(ctx, func() { _ = conn.NetConn().Close() })()
	if err := json.NewEncoder(conn).Encode(req); err != nil {
		return resp, err
	}
	err = json.NewDecoder(io.LimitReader(conn, maxRenewMessage)).Decode(&resp)
	return resp, err
}

// renewWith has SwarmKit's CA renew the node's certificate, and saves the result.
func (l *localNode) renewWith(ctx context.Context, addr string, temporary *tls.Certificate) error {
	root, err := ca.GetLocalRootCA(l.state.certPaths().RootCA)
	if err != nil {
		return err
	}
	creds, err := root.NewClientTLSCredentials(temporary, ca.ManagerRole)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	_, _, err = root.RequestAndSaveNewCertificates(ctx, l.state.nodeKeys(), ca.CertificateRequestConfig{
		ConnBroker: connectionbroker.New(remotes.NewRemotes(swarmapi.Peer{Addr: addr})), Credentials: creds, RetryInterval: swarmkithooks.CertRetryInterval,
	})
	return err
}
