package packaging

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// serviceLag is how long a Service of Kubernetes is taken to lead to a pod that has begun to stop.
	serviceLag = 2 * time.Second
	// outageLimit is the time after a manager's kill in which new connections work again.
	outageLimit = 5 * time.Second
)

// A trio is a cluster with three managers, and clients of their published port and of a sidecar's forward.
type trio struct {
	*cluster
	managers [3]string
	urls     [4]atomic.Value // "" for a pod that the Service does not lead to; the last one is the forward

	mu       sync.Mutex
	sent     int
	failures []failure
}

type failure struct {
	began time.Time
	err   error
}

func newTrio(t *testing.T) *trio {
	c := &trio{cluster: newCluster(t)}
	c.managers = [3]string{c.manager, c.runManager(1), c.runManager(2)}
	for _, id := range c.managers[1:] {
		eventually.True(t, "it waits for the token", func() bool { return strings.Contains(docker(t, "logs", id), "waiting for a join token") })
	}
	if err := os.WriteFile(filepath.Join(c.managerSecret, "token"), []byte(c.ovnd("swarm", "join-token", "-q", "manager")), 0o644); err != nil {
		t.Fatal(err)
	}
	c.awaitQuorum()
	c.sidecar = c.startSidecar("-e", "OVND_FORWARD=0.0.0.0:5432 web:80")
	c.program("container:"+c.sidecar, "/usr/bin/ovnd-whoami", "-port", "8080")
	c.await(c.sidecar, ":5432/")
	c.urls[3].Store("http://" + c.address(c.sidecar) + ":5432/")
	for i := range c.managers {
		c.addToService(i)
	}
	return c
}

func (c *trio) awaitQuorum() {
	for _, id := range c.managers {
		c.await(id, "/readyz")
	}
	eventually.True(c.t, "three managers are one swarm", func() bool {
		c.manager = c.managers[0]
		list := c.ovnd("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}")
		return strings.Count(list, "Ready Reachable") == 2 && strings.Count(list, "Ready Leader") == 1
	})
}

func (c *trio) addToService(i int) {
	c.await(c.managers[i], "/readyz")
	c.urls[i].Store("http://" + c.address(c.managers[i]) + ":8080/")
}

// load opens a new connection to each URL every 50 ms, while during runs. It returns the requests that have failed.
func (c *trio) load(during func()) []failure {
	c.sent, c.failures = 0, nil
	ctx, stop := context.WithCancel(c.t.Context())
	var requests sync.WaitGroup
	requests.Go(func() {
		for backoff.Sleep(ctx, 50*time.Millisecond) {
			for i := range c.urls {
				if url := c.urls[i].Load().(string); url != "" {
					requests.Go(func() { c.request(url) })
				}
			}
		}
	})
	defer requests.Wait()
	defer stop()
	during()
	stop()
	requests.Wait()
	return c.failures
}

func (c *trio) request(url string) {
	began, client := time.Now(), http.Client{Timeout: outageLimit, Transport: &http.Transport{DisableKeepAlives: true}}
	r, err := client.Get(url)
	if err == nil {
		_, err = io.Copy(io.Discard, r.Body)
		r.Body.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sent++; err != nil {
		c.failures = append(c.failures, failure{began, err})
	}
}

// restart gives a manager that has ended a new pod, with its volume and a new address.
func (c *trio) restart(i int) {
	c.program(c.network, "/usr/bin/ovnd-whoami") // takes the address
	c.managers[i] = c.runManager(i)
	c.addToService(i)
	c.awaitQuorum()
}

// managerOfSidecar returns the number of the manager that the sidecar is connected to.
func (c *trio) managerOfSidecar() (number int) {
	eventually.NoError(c.t, "the sidecar has one manager", func() error {
		list := strings.Fields(c.ovnd("guest", "ls", "--format", `{{if eq .State "connected"}}{{.Manager}}{{end}}`))
		if len(list) != 1 {
			return fmt.Errorf("%q", list)
		}
		_, err := fmt.Sscanf(list[0], "manager-%d", &number)
		return err
	})
	return number
}

// The replicas of manager.yaml are one swarm, which serves while each of them is replaced, and soon after a kill.
func TestThreeManagers(t *testing.T) {
	tier.Full(t)
	c := newTrio(t)
	for i := range c.managers {
		lost := c.load(func() {
			docker(t, "kill", "-s", "TERM", c.managers[i])
			time.Sleep(serviceLag)
			c.urls[i].Store("")
			docker(t, "wait", c.managers[i])
			c.restart(i)
		})
		if t.Logf("replacing manager-%d lost %d of %d requests", i, len(lost), c.sent); len(lost) > 0 {
			t.Errorf("the first at %v: %v", lost[0].began, lost[0].err)
		}
	}

	i := c.managerOfSidecar()
	c.urls[i].Store("")
	var killed time.Time
	lost := c.load(func() {
		docker(t, "kill", c.managers[i])
		killed = time.Now()
		c.restart(i)
	})
	var outage time.Duration
	for _, f := range lost {
		outage = max(outage, f.began.Sub(killed))
	}
	if t.Logf("killing manager-%d lost %d of %d requests, for %v", i, len(lost), c.sent, outage); outage > outageLimit {
		t.Errorf("the last one: %v", lost[len(lost)-1].err)
	}
}
