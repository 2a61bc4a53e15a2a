package cluster

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/swarmkit/v2/manager/keymanager"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "silent-connections", maxSilent, maxSilentOfAddr)
	claimtest.Documented(t, "stable-slots", model.MaxStableSlots)
	claimtest.Documented(t, "renewals", maxRenewals, maxRenewalsOfAddr, renewTimeout)
	claimtest.Documented(t, "key-rotation", keymanager.DefaultKeyRotationInterval, ringSize*keymanager.DefaultKeyRotationInterval)
	claimtest.Documented(t, "key-replacement", (ringSize-1)*rotationGap)
}

// clientHello returns the first message of a TLS client that asks for a protocol.
func clientHello(t *testing.T, protocol string) []byte {
	near, far := net.Pipe()
	defer far.Close()
	go tls.Client(near, &tls.Config{ServerName: "manager", NextProtos: []string{protocol}}).Handshake()
	hello := make([]byte, 16<<10)
	n, err := io.ReadAtLeast(far, hello, 1) // a pipe keeps a write whole
	if err != nil {
		t.Fatal(err)
	}
	return hello[:n]
}

func TestSwarmPortEvictsIdleConnections(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	claimtest.Evicts(t, m.cfg.ListenAddr.String(), nil, maxSilentOfAddr, 10*time.Second)
	claimtest.Evicts(t, m.cfg.ListenAddr.String(), clientHello(t, renewProtocol), maxRenewalsOfAddr, renewTimeout)
}

// SwarmKit's key manager would bring back the keys that it had at its start, which a removed node knows.
func TestSwarmKitsKeyManagerIsStopped(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.event("keys") // so it has run
	run := runtime.FuncForPC(reflect.ValueOf((*keymanager.KeyManager).Run).Pointer()).Name()
	eventually.True(t, "the end of "+run, func() bool {
		var stacks string
		m.must(request{Op: "goroutines"}, &stacks)
		return !strings.Contains(stacks, run)
	})
}

func TestRemovalRotatesKeys(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	var first []Key
	if err := json.Unmarshal(m.event("keys").Data, &first); err != nil {
		t.Fatal(err)
	}
	startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready().kill()
	m.must(request{Op: "rmnode", Target: "node-3", Force: true}, nil)
	isNew := func(k Key) bool {
		return !slices.ContainsFunc(first, func(old Key) bool { return bytes.Equal(old.Key, k.Key) })
	}
	m.await("new key", func(msg message) bool {
		var keys []Key
		return msg.Event == "keys" && json.Unmarshal(msg.Data, &keys) == nil && slices.ContainsFunc(keys, isNew)
	})
}
