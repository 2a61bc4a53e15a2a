package e2e

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// An etcdCluster is the service etcd, whose three tasks are its members.
type etcdCluster struct {
	manager *node
	curl    string
}

func startEtcd(t *testing.T) etcdCluster {
	t.Helper()
	data := t.TempDir() // first, so that it is removed after the tasks have ended
	etcd, curl := lab.Program(t, "etcd"), lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := threeTolerantNodes(t, hosts, addrs)[0]
	m.must("network", "create", "--attachable", "net")
	const name = "member{{.Task.Slot}}"
	m.serve("etcd", "--network", "net", "--replicas", "3", "--replicas-max-per-node", "1", "--hostname", name,
		"--env", "ETCD_NAME="+name, "--env", "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://"+name+":2380", "--env", "ETCD_ADVERTISE_CLIENT_URLS=http://"+name+":2379",
		"--env", "ETCD_UNSUPPORTED_ARCH="+runtime.GOARCH, "--env", "ETCD_DATA_DIR="+filepath.Join(data, name), "host", etcd, "--pre-vote",
		"--listen-peer-urls", "http://0.0.0.0:2380", "--listen-client-urls", "http://0.0.0.0:2379",
		"--initial-cluster", "member1=http://member1:2380,member2=http://member2:2380,member3=http://member3:2380")
	return etcdCluster{m, curl}
}

// call posts a request to the member in a slot, and decodes the answer.
func (c etcdCluster) call(slot int, path, request string, answer any) error {
	out, err := c.manager.try("exec", fmt.Sprint("etcd.", slot), c.curl, "-fsS", "-m", "3", "-d", request, "http://localhost:2379/v3/"+path)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), answer)
}

// waitLeader returns the slot of the one member among some that leads, once they all agree.
func (c etcdCluster) waitLeader(slots ...int) (leader int) {
	c.manager.t.Helper()
	eventually.NoError(c.manager.t, fmt.Sprint("a leader among ", slots), func() error {
		leader = 0
		known := make(map[string]bool)
		for _, slot := range slots {
			var st struct {
				Header struct {
					ID string `json:"member_id"`
				}
				Leader string
			}
			if err := c.call(slot, "maintenance/status", "{}", &st); err != nil {
				return err
			}
			known[st.Leader] = true
			if st.Leader == st.Header.ID {
				leader = slot
			}
		}
		if leader == 0 || len(known) > 1 {
			return fmt.Errorf("they know the leaders %v", known)
		}
		return nil
	})
	return leader
}

const etcdKey = `"key": "aw=="`

func (c etcdCluster) put(slot int, value string) error {
	return c.call(slot, "kv/put", fmt.Sprintf(`{%s, "value": %q}`, etcdKey, base64.StdEncoding.EncodeToString([]byte(value))), new(any))
}

// has returns an error unless a member's own copy has the value.
func (c etcdCluster) has(slot int, value string) error {
	var got struct{ Kvs []struct{ Value []byte } }
	if err := c.call(slot, "kv/range", `{`+etcdKey+`, "serializable": true}`, &got); err != nil {
		return err
	}
	if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value {
		return fmt.Errorf("member %d has %q, want %q", slot, got.Kvs, value)
	}
	return nil
}

// TestEtcdPartition: etcd on three nodes loses its leader to a partition, and heals.
func TestEtcdPartition(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startEtcd(t)
	m, old := c.manager, c.waitLeader(1, 2, 3)
	eventually.NoError(m.t, "a write", func() error { return errors.Join(c.put(old, "before"), c.has(old, "before")) })
	tasks := m.must("service", "ps", "-q", "etcd")

	fault := m.openFault(t.Context(), types.FaultRequest{From: fmt.Sprint("etcd.", old), To: "etcd.*", Cut: true})
	next := c.waitLeader(old%3+1, (old+1)%3+1)
	eventually.NoError(m.t, "the majority writes", func() error { return c.put(next, "during") })
	if err := c.put(old, "lost"); err == nil {
		t.Error("the old leader has written without a majority")
	}
	if err := c.has(old, "before"); err != nil {
		t.Errorf("behind the cut: %v", err)
	}

	if err := fault.Close(); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(m.t, "the old leader catches up", func() error { return c.has(old, "during") })
	c.waitLeader(1, 2, 3)
	if now := m.must("service", "ps", "-q", "etcd"); len(strings.Fields(now)) != len(strings.Fields(tasks)) {
		t.Errorf("tasks were replaced: %q, then %q", tasks, now)
	}
}
