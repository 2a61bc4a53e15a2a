package cluster

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager"
	"github.com/moby/swarmkit/v2/manager/state/raft/storage"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A manager signs its own certificate, while SwarmKit does not run, for a new swarm, for a restore, and
// when the last one is not valid now.

// holdsCA reports whether the node is a manager with a raft log, which has the key of the swarm's CA.
func (d *stateDir) holdsCA() bool { return statedir.HasRaftLog(d.path) && !d.isWorker() }

// nodeKeys returns SwarmKit's reader and writer of the node's key. The file also has the key of the raft log.
func (d *stateDir) nodeKeys() *ca.KeyReadWriter {
	return ca.NewKeyReadWriter(d.certPaths().Node, d.startKey(), manager.RaftDEKData{})
}

// createCA writes the root certificate of a new swarm, its key, and the first manager's certificate. SwarmKit's
// own root would be valid for 20 years from now, and so lock all nodes out if the clock is wrong. The key
// stays in its file until the raft log has it.
func (d *stateDir) createCA() error {
	made, err := ca.CreateRootCA(ca.DefaultRootCN)
	if err != nil {
		return err
	}
	signer, err := made.Signer()
	if err != nil {
		return err
	}
	cl := &swarmapi.Cluster{ID: identity.NewID(), RootCA: swarmapi.RootCA{CAKey: signer.Key}}
	if cl.RootCA.CACert, err = alwaysValidRoot(signer.Cert, signer.Key); err != nil {
		return err
	}
	path := d.certPaths().RootCA.Key
	if err := privateDir(filepath.Dir(path)); err != nil {
		return err
	}
	if err := atomicfile.Write(path, signer.Key); err != nil {
		return err
	}
	return d.issueManagerCert(d.nodeKeys(), cl, identity.NewID())
}

// alwaysValidRoot returns a root certificate with the same name and key that is valid at any time.
func alwaysValidRoot(certPEM, keyPEM []byte) ([]byte, error) {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	root := *pair.Leaf
	root.NotBefore = time.Date(1969, 1, 1, 0, 0, 0, 0, time.UTC)     // a clock without a battery starts in 1970
	root.NotAfter = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) // RFC 5280 §4.1.2.5
	der, err := x509.CreateCertificate(rand.Reader, &root, &root, root.PublicKey, pair.PrivateKey)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), err
}

// signingCA returns the swarm's CA, whose certificates are valid for some time.
func signingCA(cl *swarmapi.Cluster, expiry time.Duration) (ca.RootCA, error) {
	root, err := ca.RootCAFromAPI(&cl.RootCA, expiry)
	if err != nil {
		return root, fmt.Errorf("the swarm's CA: %w", err)
	}
	if _, err := root.Signer(); err != nil {
		return root, fmt.Errorf("the managers lack the key of the swarm's CA, which is an external one: %w", err)
	}
	return root, nil
}

// issueManagerCert writes the swarm's root certificate, and a new certificate and key for a manager. If the root
// is not valid now, the node gets a copy that never expires. The swarm keeps the original, which its join tokens name.
func (d *stateDir) issueManagerCert(keys *ca.KeyReadWriter, cl *swarmapi.Cluster, nodeID string) error {
	expiry, err := gogotypes.DurationFromProto(cl.Spec.CAConfig.NodeCertExpiry)
	if err != nil { // not set
		expiry = ca.DefaultNodeCertExpiration
	}
	if v := validityOf(cl.RootCA.CACert); v.excludes(time.Now()) && len(cl.RootCA.CAKey) > 0 {
		cl = cl.Copy()
		cl.RootCA.RootRotation = nil
		if cl.RootCA.CACert, err = alwaysValidRoot(cl.RootCA.CACert, cl.RootCA.CAKey); err != nil {
			return err
		}
		if wait := time.Until(v.from); wait > 0 { // so that the original returns when the clock is set
			expiry = min(expiry, max(wait, ca.MinNodeCertExpiration))
		}
	}
	root, err := signingCA(cl, expiry)
	if err != nil {
		return err
	}
	if err := ca.SaveRootCA(root, d.certPaths().RootCA); err != nil {
		return err
	}
	_, _, err = root.IssueAndSaveNewCertificates(keys, nodeID, ca.ManagerRole, cl.ID)
	return err
}

// renewOwn issues a new certificate to this manager by the CA in its raft log. If the others have
// demoted or removed it meanwhile, they tell it so as they would without a rest.
func (d *stateDir) renewOwn(ctx context.Context) error {
	keys := d.nodeKeys()
	cl, nodeID, err := d.readRaftLog(ctx, keys)
	if err != nil {
		return err
	}
	return d.issueManagerCert(keys, cl, nodeID)
}

// raftKeys returns the keys of the raft log. It needs the node's key, but no certificate.
func raftKeys(keys *ca.KeyReadWriter) (deks manager.RaftDEKData, err error) {
	if _, _, err = keys.Read(); errors.As(err, new(ca.ErrInvalidKEK)) {
		return deks, errSwarmLocked
	}
	if err != nil { // this loads the key's headers too
		err = keys.ViewAndUpdateHeaders(func(h ca.PEMKeyHeaders) (ca.PEMKeyHeaders, error) { return h, nil })
	}
	headers, _ := keys.GetCurrentState()
	deks, _ = headers.(manager.RaftDEKData)
	return deks, err
}

// readRaftLog returns the swarm's object and this node's ID.
func (d *stateDir) readRaftLog(ctx context.Context, keys *ca.KeyReadWriter) (cl *swarmapi.Cluster, nodeID string, err error) {
	deks, err := raftKeys(keys)
	if err != nil {
		return nil, "", err
	}
	log := &storage.EncryptedRaftLogger{StateDir: d.file("raft"), EncryptionKey: deks.CurrentDEK}
	defer log.Close(ctx)
	snapshot, wal, err := log.BootstrapFromDisk(ctx, deks.PendingDEK)
	var self swarmapi.RaftMember
	if err == nil {
		err = self.Unmarshal(wal.Metadata)
	}
	if err == nil {
		cl, err = lastCluster(snapshot, wal)
	}
	if err != nil {
		return nil, "", fmt.Errorf("the raft log: %w", err)
	}
	return cl, self.NodeID, nil
}

var errNoCluster = errors.New("it lacks the swarm's CA")

// lastCluster returns the last committed version of the swarm's object in a raft log. snapshot may be nil.
func lastCluster(snapshot *raftpb.Snapshot, wal storage.WALData) (cl *swarmapi.Cluster, err error) {
	if snapshot != nil {
		var s swarmapi.Snapshot
		if err := s.Unmarshal(snapshot.Data); err != nil {
			return nil, err
		}
		if len(s.Store.Clusters) == 1 {
			cl = s.Store.Clusters[0]
		}
	}
	for _, entry := range wal.Entries {
		if entry.Type != raftpb.EntryNormal || entry.Index > wal.HardState.Commit {
			continue
		}
		var request swarmapi.InternalRaftRequest
		if err := request.Unmarshal(entry.Data); err != nil {
			return nil, err
		}
		for _, action := range request.Action {
			if changed := action.GetCluster(); changed != nil {
				cl = changed
			}
		}
	}
	if cl == nil {
		return nil, errNoCluster
	}
	return cl, nil
}
