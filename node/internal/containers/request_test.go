package containers

import (
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestKernelParameters(t *testing.T) {
	s := newTestStore(t)
	id := s.run("read name </proc/sys/kernel/domainname; echo $name", func(c *apiserver.CreateContainer) {
		c.Config.Domainname = "example.test"
		c.HostConfig.Sysctls = map[string]string{"net.ipv4.ping_group_range": "0 2147483647"}
	})
	s.awaitStatus(id, container.StateExited)
	if got := s.logOf(id); got != "example.test\n" {
		t.Errorf("the domain name is %q", got)
	}
}

func TestOutputOfSlowHealthCheck(t *testing.T) {
	s := newTestStore(t)
	id := s.run(forever, func(c *apiserver.CreateContainer) {
		c.Config.Healthcheck = &container.HealthConfig{
			Test: []string{"CMD", "sh", "-c", "echo waiting; exec sleep 60"}, Interval: time.Millisecond, Timeout: 300 * time.Millisecond,
		}
	})
	eventually.True(t, "the log has the check's output", func() bool {
		log := s.inspect(id).State.Health.Log
		return len(log) > 0 && log[len(log)-1].Output == "Health check exceeded timeout (300ms): waiting\n"
	})
}
