package cluster

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"github.com/moby/swarmkit/v2/manager/encryption"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

/* A change of the unlock key

One request changes the key, each manager then encrypts its key file again, and a second request fetches the key for the
user. After a crash at any moment, the last key that the user has seen has to unlock the manager:

  - The first request returns when the key files are on the disks of all managers that answer.
  - Until the second request, statedir.UnprintedKeys leads from the former unlock key to the new one. It has a line for
    each change: the new key, encrypted by the former one, if there was one. */

const (
	// keyFileService, followed by a version of the swarm's object, is a service in a health check between managers. The
	// answer comes when that version's unlock key is on the disk. Docker's managers know no such service.
	keyFileService = "ovnd.unlock-key/"
	// keyFileTimeout limits the wait for one manager's key file.
	keyFileTimeout = 10 * time.Second
)

// updateCluster sends a request that changes the swarm's object, of which current is the latest version.
func (l *localNode) updateCluster(ctx context.Context, ctl swarmapi.ControlClient, current *swarmapi.Cluster, req *swarmapi.UpdateClusterRequest) (*swarmapi.UpdateClusterResponse, error) {
	locks := req.Spec.EncryptionConfig.AutoLockManagers
	if locks == current.Spec.EncryptionConfig.AutoLockManagers && (!locks || !req.Rotation.ManagerUnlockKey) {
		return ctl.UpdateCluster(ctx, req)
	}
	l.keyChange.Lock()
	defer l.keyChange.Unlock()
	if err := l.awaitKeyFile(ctx, current.Meta.Version.Index); err != nil { // that learns the former key
		return nil, err
	}
	if locks {
		if err := l.state.addUnprinted(""); err != nil {
			return nil, fmt.Errorf("state directory: %w", err)
		}
	}
	resp, err := ctl.UpdateCluster(ctx, req)
	if err != nil {
		if isRefusal := !mayLackLeader(err) && !isRaftInterruption(err); isRefusal && !statedir.HasUnprintedKey(l.state.path) {
			_ = l.state.forgetUnprinted() // an empty file reveals nothing
		}
		return nil, err
	}
	ctx = context.WithoutCancel(ctx)
	if err := l.awaitKeyFile(ctx, resp.Cluster.Meta.Version.Index); err != nil {
		return nil, err
	}
	if l.awaitOtherKeyFiles(ctx, resp.Cluster.Meta.Version.Index); locks {
		return resp, nil
	}
	return resp, l.state.forgetUnprinted()
}

// handOutKey returns the unlock key for a user. From then on no other key unlocks this manager.
func (l *localNode) handOutKey() ([]byte, error) {
	l.keyChange.Lock()
	defer l.keyChange.Unlock()
	resp, err := l.askUnlockKey(requestTimeout)
	if err != nil {
		if key := l.state.unprintedKey(); key != nil {
			return key, nil // the other managers may need it for the quorum
		}
		return nil, err
	}
	err = l.awaitKeyFile(context.Background(), resp.Version.Index)
	if err != nil && !l.state.isLockedBy(resp.UnlockKey) && l.retryKeyFiles() == nil {
		err = l.awaitKeyFile(context.Background(), resp.Version.Index)
	}
	switch {
	case !l.state.has(statedir.UnprintedKeys): // the key is not new, so a failing disk does not withhold it
		return resp.UnlockKey, nil
	case err != nil:
		return nil, err
	}
	if err := l.state.forgetUnprinted(); err != nil {
		if l.state.has(statedir.UnprintedKeys) {
			return nil, fmt.Errorf(`this manager does not require the new unlock key yet: %w: keep the former key, `+
				`repair the disk, and then run "docker swarm unlock-key"`, err)
		}
		// Only the sync has failed. The former key may no longer work, so the user needs the new one.
		l.log.Warn("this manager may still start without the new unlock key", "error", err)
	}
	return resp.UnlockKey, nil
}

// retryKeyFiles updates the swarm's object with the spec that it has. After a manager has failed to write its key file,
// SwarmKit tries again only at the next update.
func (l *localNode) retryKeyFiles() error {
	_, err := onManager(context.Background(), l, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.UpdateClusterResponse, error) {
		cl, err := getSwarm(ctx, ctl)
		if err != nil {
			return nil, err
		}
		return ctl.UpdateCluster(ctx, &swarmapi.UpdateClusterRequest{ClusterID: cl.ID, ClusterVersion: &cl.Meta.Version, Spec: &cl.Spec})
	})
	return err
}

// awaitFirstLock waits until a manager that was restored from a swarm with autolock has encrypted its key.
func (l *localNode) awaitFirstLock(ctx context.Context) {
	if cl := l.storedCluster(); cl == nil || unlockKeyOf(cl) == nil || !l.state.isLockedBy(nil) {
		return
	}
	if err := l.awaitKeyFile(ctx, 0); err != nil {
		l.log.Warn("this manager's key is not encrypted yet", "error", err)
	}
}

// awaitKeyFile returns when this manager's key file is on the disk, with the unlock key of a version of the swarm's object
// or of a later one.
func (l *localNode) awaitKeyFile(ctx context.Context, version uint64) error {
	ctx, cancel := context.WithTimeout(ctx, keyFileTimeout)
	defer cancel()
	for pause := backoff.New(time.Millisecond, 100*time.Millisecond); ; {
		if cl := l.storedCluster(); cl != nil && cl.Meta.Version.Index >= version && l.state.isLockedBy(unlockKeyOf(cl)) {
			l.state.setUnlockKey(unlockKeyOf(cl))
			return l.state.syncFiles()
		}
		if !pause.Wait(ctx) {
			return errdefs.Unavailable(fmt.Errorf(`this manager has not written the swarm's latest unlock key to %s: keep the former key, `+
				`check the disk with "ovnd status", and then run "docker swarm unlock-key"`, l.state.path))
		}
	}
}

// awaitOtherKeyFiles is awaitKeyFile on the other managers. It cannot fail, because the user has to get the new key.
func (l *localNode) awaitOtherKeyFiles(ctx context.Context, version uint64) {
	node := l.raftNode()
	if node == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, keyFileTimeout)
	defer cancel()
	var all sync.WaitGroup
	defer all.Wait()
	for _, member := range node.GetMemberlist() {
		if member.NodeID == l.NodeID() {
			continue
		}
		all.Go(func() {
			if err := l.checkKeyFile(ctx, member.Addr, version); err != nil && status.Code(err) != codes.NotFound {
				l.log.Warn("a manager may still need the former unlock key", "manager", member.Addr, "error", err)
			}
		})
	}
}

// checkKeyFile uses a new connection, because raft does not hand out its idle ones between followers.
func (l *localNode) checkKeyFile(ctx context.Context, addr string, version uint64) error {
	kept, err := l.state.credentials()
	if err != nil {
		return err
	}
	conn, err := dialWith(kept.Credentials, addr)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the answer has come
	_, err = swarmapi.NewHealthClient(conn).Check(ctx, &swarmapi.HealthCheckRequest{Service: keyFileService + strconv.FormatUint(version, 10)})
	return err
}

// interceptKeyFileChecks answers the health checks of keyFileService.
func interceptKeyFileChecks(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		resp, err := next(ctx, req, info, handler)
		check, isCheck := req.(*swarmapi.HealthCheckRequest)
		c := active.Load()
		if !isCheck || c == nil || status.Code(err) != codes.NotFound { // that code says that the caller is a manager
			return resp, err
		}
		text, found := strings.CutPrefix(check.Service, keyFileService)
		version, parseErr := strconv.ParseUint(text, 10, 64)
		if !found || parseErr != nil {
			return resp, err
		}
		if err := c.awaitKeyFile(ctx, version); err != nil {
			return nil, status.Error(codes.Unavailable, err.Error())
		}
		return &swarmapi.HealthCheckResponse{Status: swarmapi.HealthCheckResponse_SERVING}, nil
	}
}

// unlockKeyOf returns a swarm's unlock key, or nil without autolock.
func unlockKeyOf(cl *swarmapi.Cluster) []byte {
	for _, key := range cl.UnlockKeys {
		if key.Subsystem == ca.ManagerRole {
			return key.Key
		}
	}
	return nil
}

// isLockedBy reports whether an unlock key encrypts the node's key. For nil it reports whether none does.
func (d *stateDir) isLockedBy(key []byte) bool {
	block := readPEM(d.file(statedir.NodeKey))
	if block == nil || keyutils.IsEncryptedPEMBlock(block) != (key != nil) {
		return false
	}
	_, _, err := readKeyPair(d.certPaths().Node, key)
	return err == nil
}

// A keyFormatter sees each unlock key before SwarmKit encrypts the node's key with it.
type keyFormatter struct{ keyutils.Formatter }

// EncryptPEMBlock implements [keyutils.Formatter].
func (f keyFormatter) EncryptPEMBlock(data, key []byte) (*pem.Block, error) {
	if c := active.Load(); c != nil && c.state.has(statedir.UnprintedKeys) {
		if err := c.state.keepUnprinted(key); err != nil {
			return nil, err
		}
	}
	return f.Formatter.EncryptPEMBlock(data, key)
}

// keepUnprinted makes the present unlock key lead to the next one.
func (d *stateDir) keepUnprinted(next []byte) error {
	former := d.startKey()
	if bytes.Equal(former, next) {
		return nil
	}
	encrypter, _ := keyCrypters(former)
	sealed, err := encryption.Encrypt(next, encrypter)
	if err != nil {
		return err
	}
	return d.addUnprinted(base64.StdEncoding.EncodeToString(sealed) + "\n")
}

func keyCrypters(key []byte) (encryption.Encrypter, encryption.Decrypter) {
	if key == nil {
		return encryption.NoopCrypter, encryption.NoopCrypter
	}
	return encryption.Defaults(key, false)
}

// addUnprinted appends a line to statedir.UnprintedKeys. An empty one only creates the file, and no other one does.
func (d *stateDir) addUnprinted(line string) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	path := d.file(statedir.UnprintedKeys)
	text, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && line != "": // the key has just been printed
		return nil
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return atomicfile.Write(path, append(text, line...))
}

func (d *stateDir) forgetUnprinted() error {
	d.writing.Lock()
	defer d.writing.Unlock()
	if !d.has(statedir.UnprintedKeys) {
		return nil
	}
	return atomicfile.Remove(d.file(statedir.UnprintedKeys))
}

// unprintedKey returns the unlock key of an interrupted change, or nil. Another manager may have applied that change
// before this one.
func (d *stateDir) unprintedKey() []byte {
	if !d.has(statedir.UnprintedKeys) {
		return nil
	}
	if l, err := d.readStoredLog(); err == nil {
		if cl, err := l.latestCluster(); err == nil {
			return unlockKeyOf(cl)
		}
	}
	return d.startKey() // the change is in a snapshot
}

// followUnprinted replaces the known unlock key, or the lack of one, by a later key that no command has printed.
func (d *stateDir) followUnprinted() {
	text, _ := os.ReadFile(d.file(statedir.UnprintedKeys)) // the file usually does not exist
	keys := [][]byte{nil, d.unlockKey()}
	for line := range strings.FieldsSeq(string(text)) {
		sealed, _ := base64.StdEncoding.DecodeString(line) // then no key decrypts it
		for _, former := range keys {
			_, decrypter := keyCrypters(former)
			if next, err := encryption.Decrypt(sealed, decrypter); err == nil {
				if keys = append(keys, next); d.isLockedBy(next) {
					d.setUnlockKey(next)
				}
				break
			}
		}
	}
}
