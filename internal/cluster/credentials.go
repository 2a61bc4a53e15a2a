package cluster

import (
	"bytes"
	"context"
	stdcrypto "crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// credentialsInterval is the time between two checks of SwarmKit's certificate files.
// SwarmKit does not report renewals.
const credentialsInterval = time.Second

// keyTimeout is the time limit for requesting the unlock key, for which leaving the
// swarm waits.
const keyTimeout = 2 * time.Second

// keptCredentials has credentials and the files from which they were read.
type keptCredentials struct {
	crypto.Credentials
	certPEM, rootPEM []byte
}

func (k keptCredentials) equal(o keptCredentials) bool {
	return bytes.Equal(k.certPEM, o.certPEM) && bytes.Equal(k.rootPEM, o.rootPEM)
}

// certPaths returns the paths of SwarmKit's files with the node's certificate and key
// and the swarm's root certificates.
func (d *stateDir) certPaths() *ca.SecurityConfigPaths {
	return ca.NewConfigPaths(filepath.Dir(d.file(nodeCert)))
}

// credentials reads the node's credentials and changes no file. SwarmKit's own reader
// (ca.KeyReadWriter) also renames and removes files to repair an interrupted renewal,
// so two instances would interfere with each other.
func (d *stateDir) credentials() (keptCredentials, error) {
	paths := d.certPaths()
	pair, certPEM, err := readKeyPair(paths.Node, d.unlockKey())
	if err != nil {
		return keptCredentials{}, fmt.Errorf("the node's certificate %s, or its key %s: %w", paths.Node.Cert, paths.Node.Key, err)
	}
	rootPEM, err := os.ReadFile(paths.RootCA.Cert)
	if err != nil {
		return keptCredentials{}, fmt.Errorf("the swarm's root certificate: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(rootPEM) {
		return keptCredentials{}, fmt.Errorf("the swarm's root certificate is missing from %s", paths.RootCA.Cert)
	}
	key, ok := pair.PrivateKey.(stdcrypto.Signer)
	if !ok || len(pair.Leaf.Subject.Organization) == 0 {
		return keptCredentials{}, fmt.Errorf("%s is not the certificate of a swarm's node", paths.Node.Cert)
	}
	return keptCredentials{
		NodeID:    pair.Leaf.Subject.CommonName,
		ClusterID: pair.Leaf.Subject.Organization[0],
		Chain:     pair.Certificate,
		Key:       key,
		Roots:     roots,
		certPEM:   certPEM,
		rootPEM:   rootPEM,
	}, nil
}

// errKeyLocked means that a manager's TLS key is encrypted with another unlock key than
// the known one.
var errKeyLocked = errors.New("its key is encrypted by the swarm's autolock: unlock the node with `docker swarm unlock`")

// readKeyPair reads the key and the certificate that matches it. For a renewal SwarmKit
// writes the new certificate beside the old one, then the key, then renames the
// certificate. So one of the two certificates always matches; a second try finds it if
// the renewal advanced between two reads.
func readKeyPair(paths ca.CertPaths, unlockKey []byte) (pair tls.Certificate, certPEM []byte, err error) {
	dir, name := filepath.Split(paths.Cert)
	for range 2 {
		var keyPEM []byte
		if keyPEM, err = os.ReadFile(paths.Key); err != nil {
			return tls.Certificate{}, nil, err
		}
		if block, _ := pem.Decode(keyPEM); block != nil && keyutils.IsEncryptedPEMBlock(block) {
			der, err := keyutils.Default.DecryptPEMBlock(block, unlockKey)
			if err != nil {
				return tls.Certificate{}, nil, errKeyLocked
			}
			keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
		}
		for _, path := range []string{paths.Cert, filepath.Join(dir, "."+name)} {
			var readErr error
			if certPEM, readErr = os.ReadFile(path); readErr != nil {
				err = errors.Join(err, readErr)
				continue
			}
			if pair, err = tls.X509KeyPair(certPEM, keyPEM); err == nil {
				return pair, certPEM, nil
			}
		}
	}
	return tls.Certificate{}, nil, err
}

// stamp returns times and sizes of the certificate files, to detect a change without
// reading them.
func (d *stateDir) stamp() (s certStamp) {
	paths := d.certPaths()
	for i, path := range []string{paths.Node.Cert, paths.Node.Key, paths.RootCA.Cert} {
		s[i] = stampOf(path)
	}
	return s
}

// stampOf returns the zero value for a missing file.
func stampOf(path string) fileStamp {
	fi, err := os.Stat(path)
	if err != nil {
		return fileStamp{}
	}
	return fileStamp{fi.ModTime(), fi.Size()}
}

type (
	certStamp [3]fileStamp
	fileStamp struct {
		modified time.Time
		size     int64
	}
)

// A credentialsWatcher reports this node's credentials to TrustHooks.
type credentialsWatcher struct {
	*localNode
	told   keptCredentials
	seen   certStamp
	failed string // the last error
}

// run reports the credentials, initially and after each change, until ctx ends.
func (w *credentialsWatcher) run(ctx context.Context) {
	for {
		_, changed := w.current()
		w.whileMember(func() { w.refresh() })
		w.syncChangedFiles()
		select {
		case <-changed:
		case <-wakeup.AlignedAfter(credentialsInterval):
		case <-ctx.Done():
			return
		}
	}
}

func (w *credentialsWatcher) refresh() {
	stamp := w.state.stamp()
	if stamp == w.seen {
		return
	}
	fresh, err := w.state.credentials()
	if errors.Is(err, errKeyLocked) { // autolock was enabled, or its key has changed
		if resp, asked := w.askUnlockKey(keyTimeout); asked == nil {
			w.state.setUnlockKey(resp.UnlockKey)
			fresh, err = w.state.credentials()
		}
	}
	switch {
	case errors.Is(err, fs.ErrNotExist): // still joining
	case err != nil:
		if err.Error() != w.failed {
			w.failed = err.Error()
			w.log.Warn("cannot read the node's credentials: encrypted networks use the previous ones", "error", err)
		}
	default:
		w.seen, w.failed = stamp, ""
		if !fresh.equal(w.told) {
			w.told = fresh
			w.hooks.CredentialsChanged(fresh.Credentials)
		}
	}
}

// A removedWatcher reports removed nodes to TrustHooks.
type removedWatcher struct{ *localNode }

// run reports removed nodes while this node is a manager, until ctx ends.
func (w *removedWatcher) run(ctx context.Context) {
	w.whileManager(ctx, "removed nodes", w.follow, nil)
}

// follow reports removed nodes until the stream of the swarm's changes breaks.
func (w *removedWatcher) follow(ctx context.Context, conn *grpc.ClientConn) error {
	var reported map[string]time.Time
	return onChanges(ctx, conn, watch{kind: "cluster", actions: onCreate | onUpdate, onFollowers: true}, func(ctl swarmapi.ControlClient) error {
		removed, err := removedNodes(ctx, ctl)
		if err != nil || maps.Equal(removed, reported) {
			return err
		}
		reported = maps.Clone(removed)
		w.whileMember(func() { w.hooks.NodesRemoved(removed) })
		return nil
	})
}

// removedNodes returns the nodes whose certificates the swarm has revoked.
func removedNodes(ctx context.Context, ctl swarmapi.ControlClient) (map[string]time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := ctl.ListClusters(ctx, &swarmapi.ListClustersRequest{})
	if err != nil {
		return nil, err
	}
	out := make(map[string]time.Time)
	for _, cl := range resp.Clusters {
		for id, cert := range cl.BlacklistedCertificates {
			out[id] = time.Time{}
			if cert != nil && cert.Expiry != nil {
				if at, err := gogotypes.TimestampFromProto(cert.Expiry); err == nil {
					out[id] = at
				}
			}
		}
	}
	return out, nil
}
