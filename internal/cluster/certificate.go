package cluster

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Certificates that are not valid now

SwarmKit renews a certificate only while it is valid, and by a timer that stands still while the machine
sleeps. After a long rest or with a wrong clock a node therefore has one that has expired, or is not
valid yet. A manager then issues a new one itself (authority.go), and a worker asks a manager (renewal.go). */

const (
	// certificateInterval is the time between two comparisons of the node's certificate with the clock.
	certificateInterval = 2 * time.Second
	// renewalInterval is the time between two attempts of a worker to get a certificate, and between
	// two searches of the leader for overdue ones.
	renewalInterval = 10 * time.Second
	// overdueAt is the share of a certificate's life after which the leader demands its renewal.
	// SwarmKit's timer fires at 0.8 at the latest.
	overdueAt = 0.85
)

// A validity is the period in which some certificates are all valid. It is zero if there are none.
type validity struct{ from, until time.Time }

func validityOf(certsPEM []byte) (v validity) {
	for block, rest := pem.Decode(certsPEM); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return validity{} // SwarmKit reports the damage
		}
		if v.from.IsZero() || cert.NotBefore.After(v.from) {
			v.from = cert.NotBefore
		}
		if v.until.IsZero() || cert.NotAfter.Before(v.until) {
			v.until = cert.NotAfter
		}
	}
	return v
}

func (v validity) expired(now time.Time) bool  { return !v.until.IsZero() && now.After(v.until) }
func (v validity) excludes(now time.Time) bool { return now.Before(v.from) || v.expired(now) }

// overdue reports whether a node should have renewed a certificate by now.
func (v validity) overdue(now time.Time) bool {
	if v.until.IsZero() {
		return false
	}
	return v.excludes(now) || now.Sub(v.from).Seconds() > overdueAt*v.until.Sub(v.from).Seconds()
}

// validity returns the period in which the node's certificate and the swarm's root are valid.
func (d *stateDir) validity() validity {
	paths := d.certPaths()
	cert, err := os.ReadFile(paths.Node.Cert)
	if err != nil {
		return validity{}
	}
	root, _ := os.ReadFile(paths.RootCA.Cert) // SwarmKit reports the error
	return validityOf(slices.Concat(cert, root))
}

// A certificateError says why a node has no valid certificate, and what helps.
type certificateError struct{ cause, remedy string }

func (e *certificateError) Error() string { return e.cause + ". " + e.remedy }

// Unavailable gives the error its class, as in package errdefs.
func (*certificateError) Unavailable() {}

func showTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// invalidCertificate returns the error of a worker whose certificate is not valid now. manager is the
// address to name, and role that of the join token.
func invalidCertificate(v validity, manager, role string) *certificateError {
	now := time.Now()
	if !v.expired(now) {
		return &certificateError{
			fmt.Sprintf("This node's certificate is valid from %s, but this machine's clock shows %s", showTime(v.from), showTime(now)),
			"Set the clock if it is slow. If the clock is right, the node gets a new certificate as soon as a manager answers",
		}
	}
	return &certificateError{
		fmt.Sprintf("This node's certificate expired on %s, and this machine's clock shows %s", showTime(v.until), showTime(now)),
		fmt.Sprintf(`If the clock is right, run "ovnd up --join TOKEN %s" with the token that "ovnd swarm join-token -q %s" prints on a manager: `+
			`the node keeps its ID, labels and volumes. If that swarm is gone, leave it with "ovnd swarm leave"`, manager, role),
	}
}

// CertificateProblem returns what the dates of the certificates keep this node from doing, and a
// remedy. Both are empty if nothing is wrong.
func (l *localNode) CertificateProblem() (cause, remedy string) {
	r, _ := l.current()
	now := time.Now()
	if cl := l.storedCluster(); cl != nil {
		if root := validityOf(cl.RootCA.CACert); root.excludes(now) {
			return fmt.Sprintf("No node can join or connect: the swarm's root certificate is valid from %s to %s, but this machine's clock shows %s",
				showTime(root.from), showTime(root.until), showTime(now)), "Set the clock"
		}
	}
	if v := l.state.validity(); r != nil && v.excludes(now) && !l.state.holdsCA() {
		e := invalidCertificate(v, l.firstManager(r.config()), "worker")
		return e.cause, e.remedy
	}
	return "", ""
}

// storedCluster returns the swarm's object, with the key of its CA, or nil if no manager runs here.
func (l *localNode) storedCluster() (cl *swarmapi.Cluster) {
	node := l.raftNode()
	if node == nil {
		return nil
	}
	node.MemoryStore().View(func(tx store.ReadTx) {
		if found, _ := store.FindClusters(tx, store.All); len(found) == 1 { // All causes no error
			cl = found[0]
		}
	})
	return cl
}

// prepareCertificate gives a manager a valid certificate before SwarmKit starts. It returns an error for
// a worker that lacks one.
func (r *runner) prepareCertificate(ctx context.Context, sc startConfig) error {
	d := r.c.state
	v := d.validity()
	switch {
	case sc.joinAddr == "" && !statedir.HasSwarmState(d.path):
		return d.createCA()
	case d.needsReissue():
		r.c.log.Warn("this manager's certificate is damaged: issuing a new one", "directory", d.path)
		if err := d.renewOwn(ctx); err != nil {
			return errors.Join(err, d.checkCredentials())
		}
		return nil
	case !v.excludes(time.Now()):
		return nil
	case !d.holdsCA():
		if kept, err := d.credentials(); err == nil {
			r.update(func(s *runnerState) { s.id = kept.NodeID })
		}
		return invalidCertificate(v, r.c.firstManager(sc), "worker")
	}
	if err := d.renewOwn(ctx); err != nil {
		return fmt.Errorf("cannot renew this manager's certificate: %w", err)
	}
	r.c.log.Warn("this manager has issued itself a new certificate: the last one is not valid at this time", "from", v.from, "until", v.until)
	return nil
}

// watchCertificate replaces a certificate that stops being valid while the node runs, until ctx ends.
func (c *Cluster) watchCertificate(ctx context.Context) {
	var last time.Time
	for now := range wakeup.AlignedTicks(ctx.Done(), certificateInterval) {
		r, _ := c.current()
		invalid := r != nil && c.state.validity().excludes(time.Now())
		if invalid && c.state.holdsCA() {
			r.restart() // each run begins with prepareCertificate
			continue
		}
		if now.Sub(last) < renewalInterval {
			continue
		}
		last = now
		err := c.demandRenewals()
		if invalid {
			err = c.renewRunning(c.joinToken(), 0)
		}
		if err != nil {
			c.log.Debug("cannot renew the node's certificate yet", "error", err)
		}
	}
}

// demandRenewals makes connected nodes renew their overdue certificates, if this node is the leader. That
// also replaces the outdated record of a manager that has issued its own: a revocation ends with the
// certificate on record.
func (l *localNode) demandRenewals() error {
	node := l.raftNode()
	if node == nil || !node.IsLeader() {
		return nil
	}
	isOverdue := func(n *swarmapi.Node) bool {
		return n != nil && n.Status.State == swarmapi.NodeStatus_READY && n.Certificate.Status.State == swarmapi.IssuanceStateIssued &&
			validityOf(n.Certificate.Certificate).overdue(time.Now())
	}
	var nodes []*swarmapi.Node
	var err error
	node.MemoryStore().View(func(tx store.ReadTx) { nodes, err = store.FindNodes(tx, store.All) })
	for _, found := range nodes {
		if !isOverdue(found) {
			continue
		}
		err = errors.Join(err, node.MemoryStore().Update(func(tx store.Tx) error {
			n := store.GetNode(tx, found.ID)
			if !isOverdue(n) {
				return nil
			}
			n.Certificate.Status.State = swarmapi.IssuanceStateRotate
			return store.UpdateNode(tx, n)
		}))
	}
	return err
}

// If the clocks of a whole swarm are slow, a worker replaces a certificate that is not valid yet by one that has
// expired when they are set. So it keeps the first as a spare, and needs no join token then.

const (
	// spareFile has a certificate and its key, in PEM. The number is the end of the certificate in Unix time.
	spareFile = "certificates/spare-%012d.pem"
	maxSpares = 4
)

// spares returns the paths of the spare certificates, the one that ends first at the front.
func (d *stateDir) spares() []string {
	names, _ := fs.Glob(os.DirFS(d.path), "certificates/spare-*.pem") // the pattern is valid
	for i, name := range names {
		names[i] = d.file(name)
	}
	return names
}

// keepSpare copies a worker's certificate and key if these are not valid yet.
func (d *stateDir) keepSpare() error {
	cert, key, err := d.nodeKeys().Read()
	v := validityOf(cert)
	if err != nil || !time.Now().Before(v.from) {
		return err
	}
	if old := d.spares(); len(old) >= maxSpares {
		err = os.Remove(old[0])
	}
	return errors.Join(err, atomicfile.Write(d.file(fmt.Sprintf(spareFile, v.until.Unix())), slices.Concat(cert, key)))
}

// useSpare makes a spare certificate the node's own, and reports whether one is valid now.
func (d *stateDir) useSpare() bool {
	for _, path := range d.spares() {
		both, _ := os.ReadFile(path) // then it has no key
		cert, key := splitKey(both)
		if key == nil || validityOf(cert).excludes(time.Now()) {
			continue
		}
		if d.nodeKeys().Write(cert, key, nil) == nil {
			_ = os.Remove(path) // a second copy does no harm
			return true
		}
	}
	return false
}

// splitKey separates the PEM blocks of certificates from that of a key.
func splitKey(both []byte) (certs, key []byte) {
	for block, rest := pem.Decode(both); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			certs = append(certs, pem.EncodeToMemory(block)...)
		} else {
			key = pem.EncodeToMemory(block)
		}
	}
	return certs, key
}
