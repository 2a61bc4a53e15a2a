package cluster

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A testimony contains a node's credentials and a statement signed with them.
type testimony struct {
	ClusterID string
	Chain     [][]byte
	Statement crypto.Statement
	Err       string
	Direct    bool // a trusted root has signed the certificate, so it needs no intermediate
}

func testify(cred crypto.Credentials) (t testimony) {
	t.ClusterID, t.Chain = cred.ClusterID, cred.Chain
	if leaf, err := x509.ParseCertificate(cred.Chain[0]); err == nil {
		_, err = leaf.Verify(x509.VerifyOptions{Roots: cred.Roots})
		t.Direct = err == nil
	}
	keys, err := crypto.NewKeys()
	if err == nil {
		var id *crypto.Identity
		if id, err = keys.Identify(cred); err == nil {
			t.Statement = id.Statement()
			err = crypto.VerifyIdentity(t.Statement, cred.Chain, cred.ClusterID, cred.Roots, time.Now())
		}
	}
	if err != nil {
		t.Err = err.Error()
	}
	return t
}

func (t testimony) leaf(tb testing.TB) *x509.Certificate {
	tb.Helper()
	cert, err := x509.ParseCertificate(t.Chain[0])
	if err != nil {
		tb.Fatal(err)
	}
	return cert
}

// testimonies returns all credentials that the node has reported so far.
func (c *child) testimonies() []testimony {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []testimony
	for _, m := range c.msgs {
		var t testimony
		if m.Event == "credentials" && json.Unmarshal(m.Data, &t) == nil {
			out = append(out, t)
		}
	}
	return out
}

// awaitTestimony waits for credentials for which match returns true.
func (c *child) awaitTestimony(what string, match func(testimony) bool) (got testimony) {
	c.t.Helper()
	c.await(what, func(m message) bool {
		var t testimony
		if m.Event != "credentials" || json.Unmarshal(m.Data, &t) != nil || !match(t) {
			return false
		}
		got = t
		return true
	})
	if got.Err != "" {
		c.t.Errorf("%s: %s: %s", c.name, what, got.Err)
	}
	return got
}

func anyTestimony(testimony) bool { return true }

// rootPEM returns the root certificate that the node trusts, as SwarmKit saves it.
func (c *child) rootPEM() []byte {
	c.t.Helper()
	data, err := os.ReadFile((&stateDir{path: c.cfg.StateDir}).certPaths().RootCA.Cert)
	if err != nil {
		c.t.Fatal(err)
	}
	return data
}

// accepts returns an error unless this node accepts t's credentials and signature.
func (c *child) accepts(t testimony) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.rootPEM())
	return crypto.VerifyIdentity(t.Statement, t.Chain, t.ClusterID, roots, time.Now())
}

// TestCredentials follows a node's credentials through a renewal, caused by a change of
// its role, and through a rotation of the swarm's root.
func TestCredentials(t *testing.T) {
	t.Parallel()
	a := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	b := startChild(t, a.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	var sw swarm.Swarm
	a.must(request{Op: "swarm"}, &sw)
	for _, n := range []*child{a, b} {
		var info swarm.Info
		n.must(request{Op: "info"}, &info)
		first := n.awaitTestimony("first credentials", anyTestimony)
		if first.ClusterID != sw.ID || first.Statement.NodeID != info.NodeID || len(first.Chain) != 1 {
			t.Errorf("%s: swarm %q, node %q, %d certificates; want %q, %q, 1", n.name, first.ClusterID, first.Statement.NodeID, len(first.Chain), sw.ID, info.NodeID)
		}
		if size := crypto.ChainLen(first.Chain); size > 600 {
			t.Errorf("%s: a chain of %d bytes", n.name, size)
		}
		for _, other := range []*child{a, b} {
			if err := other.accepts(first); err != nil {
				t.Errorf("%s of %s: %v", other.name, n.name, err)
			}
		}
		var now testimony
		n.must(request{Op: "credentials"}, &now)
		if !slices.EqualFunc(now.Chain, first.Chain, slices.Equal) {
			t.Errorf("%s: Credentials has another chain than the hook brought", n.name)
		}
	}

	a.must(request{Op: "role", Target: b.name, Role: swarm.NodeRoleManager}, nil)
	b.awaitTestimony("credentials of a manager", func(n testimony) bool {
		return slices.Contains(n.leaf(t).Subject.OrganizationalUnit, "swarm-manager")
	})

	// At each step of the rotation both nodes accept each other's certificates,
	// whichever root they already trust.
	before := string(a.rootPEM())
	seen := map[*child]int{a: len(a.testimonies()), b: len(b.testimonies())}
	a.must(request{Op: "rotate-root"}, nil)
	eventually.True(t, "both trust the new root", func() bool {
		for _, n := range []*child{a, b} {
			if all := n.testimonies(); len(all) > 0 {
				for _, other := range []*child{a, b} {
					if err := other.accepts(all[len(all)-1]); err != nil {
						t.Errorf("%s of %s: %v", other.name, n.name, err)
					}
				}
			}
		}
		return string(a.rootPEM()) != before && string(b.rootPEM()) == string(a.rootPEM())
	})
	for _, n := range []*child{a, b} {
		n.awaitTestimony("a certificate with an intermediate", func(n testimony) bool { return len(n.Chain) == 2 })
		news := n.testimonies()[seen[n]:]
		i := slices.IndexFunc(news, func(n testimony) bool { return len(n.Chain) == 2 })
		if i < 0 {
			t.Errorf("%s: no certificate with an intermediate among %d", n.name, len(news))
			continue
		}
		t.Logf("%s: %d bytes of certificates during the rotation", n.name, crypto.ChainLen(news[i].Chain))
		if size := crypto.ChainLen(news[i].Chain); size > 950 {
			t.Errorf("%s: a chain of %d bytes does not fit a handshake", n.name, size)
		}
	}
	// The hook delivers the new root, too.
	for _, n := range []*child{a, b} {
		want := n.testimonies()[len(n.testimonies())-1].Chain
		eventually.True(t, n.name+" is told of the new root", func() bool {
			all := n.testimonies() // one may bring both certificate and root
			return all[len(all)-1].Direct
		})
		if got := n.testimonies(); !slices.EqualFunc(got[len(got)-1].Chain, want, slices.Equal) {
			t.Errorf("%s: the certificate changed again", n.name)
		}
	}

	a.must(request{Op: "leave", Force: true}, nil)
	a.event("left")
	if err := a.call(request{Op: "credentials"}, nil); err == "" {
		t.Error("a node in no swarm has credentials")
	}
}

// removed returns the nodes in the last call of NodesRemoved.
func (c *child) removed() (out map[string]time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.msgs {
		if m.Event == "nodes" {
			out = nil
			_ = json.Unmarshal(m.Data, &out)
		}
	}
	return out
}

// TestNodesRemoved: managers learn of removed nodes at once, including nodes that were
// removed while they were down. Workers do not.
func TestNodesRemoved(t *testing.T) {
	t.Parallel()
	port := testPort(t)
	a := startChild(t, testConfig(t, "127.0.0.2", port)).ready()
	b := startChild(t, a.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	c := startChild(t, a.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	worker := startChild(t, a.join("127.0.0.5", swarm.NodeRoleWorker)).ready()
	gone := []*child{startChild(t, a.join("127.0.0.6", swarm.NodeRoleWorker)).ready(), startChild(t, a.join("127.0.0.7", swarm.NodeRoleWorker)).ready()}
	id := func(n *child) string {
		var info swarm.Info
		n.must(request{Op: "info"}, &info)
		return info.NodeID
	}
	first, second := id(gone[0]), id(gone[1])

	if got := a.removed(); len(got) > 0 {
		t.Errorf("removed before anybody was: %v", got)
	}
	start := time.Now()
	a.must(request{Op: "rmnode", Target: first, Force: true}, nil)
	for _, n := range []*child{a, b, c} {
		eventually.True(t, n.name+" is told", func() bool { return !n.removed()[first].IsZero() })
		if left := time.Until(n.removed()[first]); left < 89*24*time.Hour || left > 91*24*time.Hour {
			t.Errorf("%s: the removed node's certificate ends in %v", n.name, left)
		}
	}
	t.Logf("told after %v", time.Since(start))

	c.stop()
	a.must(request{Op: "rmnode", Target: second, Force: true}, nil)
	c = c.restarted().ready()
	eventually.True(t, "a manager that was away is told", func() bool {
		got := c.removed()
		return !got[first].IsZero() && !got[second].IsZero()
	})
	if got := worker.removed(); got != nil {
		t.Errorf("a worker was told of %v", got)
	}
}

// A oneChange is a store that reports a single change.
type oneChange struct{}

func (oneChange) Watch(_ *swarmapi.WatchRequest, stream swarmapi.Watch_WatchServer) error {
	err := stream.Send(&swarmapi.WatchMessage{})
	<-stream.Context().Done()
	return err
}

// TestFollowerAsksAgain: the leader's first answer after a change may lack that change.
func TestFollowerAsksAgain(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	defer server.Stop()
	swarmapi.RegisterWatchServer(server, oneChange{})
	go server.Serve(listener)
	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	answers := []error{nil, errors.New("asked again")}
	err = onChanges(ctx, conn, watch{kind: "cluster", onFollowers: true}, func(swarmapi.ControlClient) error {
		answer := answers[0]
		answers = answers[1:]
		return answer
	})
	if len(answers) > 0 {
		t.Errorf("it has asked only once: %v", err)
	}
}
