package packaging

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A cluster runs the containers of the manifests for Kubernetes on a Docker network without a way out.
type cluster struct {
	t                               *testing.T
	image, network                  string
	secret, managerSecret, programs string // directories
	manager, sidecar                string // containers
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, image: image(t), network: fmt.Sprintf("ovnd-test-%s-%d", strings.ToLower(filepath.Base(t.Name())), os.Getpid())}
	c.secret, c.managerSecret, c.programs = t.TempDir(), t.TempDir(), t.TempDir()
	build := gocmd.Command(nil, "build", "-o", c.programs, "./testdata/stall")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	docker(t, "network", "create", "--internal", c.network)
	t.Cleanup(func() { docker(t, "network", "rm", c.network) })
	t.Cleanup(func() { docker(t, "volume", "rm", "-f", c.volume(0), c.volume(1), c.volume(2)) })
	c.startManager()
	c.ovnd("network", "create", "-d", "overlay", "--attachable", "app")
	c.ovnd("service", "create", "-d", "--sidecar", "--name", "web", "--network", "app", "-p", "8080:80")
	c.ovnd("service", "create", "-d", "--sidecar", "--name", "db", "--network", "app", "--env", "PORT=5432")
	token := c.ovnd("invite", "create", "-q", "pods", "--network", "app", "--service", "web", "--service", "db")
	if err := os.WriteFile(filepath.Join(c.secret, "token"), []byte(token), 0o644); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) ovnd(args ...string) string {
	c.t.Helper()
	return docker(c.t, append([]string{"exec", c.manager, "ovnd"}, args...)...)
}

// run starts the container "ovnd" of a manifest with its arguments, environment, user and limit. The variables in
// options replace the manifest's.
func (c *cluster) run(file, kind string, options ...string) (id string) {
	docs := documents(c.t, "kubernetes/"+file)
	container := list(at(docs[len(docs)-1], "spec", "template", "spec", kind))[0]
	memory := strings.TrimSuffix(at(container, "resources", "limits", "memory").(string), "i")
	run := []string{
		"--pull", "never", "--network", c.network, "--cap-drop", "ALL", "--security-opt", "no-new-privileges", "--read-only",
		"--no-healthcheck", "--memory", memory, "--memory-swap", memory, "--ulimit", "nofile=16384",
	}
	for _, v := range list(at(container, "env")) {
		run = append(run, "-e", fmt.Sprint(at(v, "name"), "=", at(v, "value")))
	}
	image := c.image
	if strings.Contains(at(container, "image").(string), "/ovnd-guest:") {
		image = guestImage(c.t)
	}
	run = append(append(run, options...), image)
	for _, arg := range list(at(container, "args")) {
		run = append(run, arg.(string))
	}
	return start(c.t, run...)
}

func (c *cluster) volume(manager int) string { return fmt.Sprint(c.network, "-", manager) }

// runManager starts a pod of the StatefulSet. For sidecars, the alias stands for the Service. It also leads to pods that
// are not ready, so the later managers get the first one's address instead.
func (c *cluster) runManager(number int) string {
	options := []string{
		"--hostname", fmt.Sprint("manager-", number), "--network-alias", "manager.ovnd",
		"-v", c.volume(number) + ":/var/lib/ovnd", "-v", c.managerSecret + ":/etc/ovnd:ro", "--tmpfs", "/tmp",
	}
	if number > 0 {
		options = append(options, "--add-host", "manager.ovnd:"+c.address(c.manager))
	}
	return c.run("manager.yaml", "containers", options...)
}

func (c *cluster) startManager() {
	c.manager = c.runManager(0)
	c.await(c.manager, "/readyz")
}

func (c *cluster) startSidecar(options ...string) string {
	id := c.run("sidecar.yaml", "initContainers", append(options, "--tmpfs", "/var/lib/ovnd:uid=65532", "-v", c.secret+":/etc/ovnd:ro")...)
	c.await(id, "/startupz")
	return id
}

// program starts a program as another user, in a network of the engine or in that of a container.
func (c *cluster) program(network, path string, args ...string) string {
	run := []string{"--pull", "never", "--network", network, "-u", "1000", "--no-healthcheck", "--ulimit", "nofile=16384", "-v", c.programs + ":/test:ro", "--entrypoint", path, c.image}
	return start(c.t, append(run, args...)...)
}

func (c *cluster) address(id string) string {
	return docker(c.t, "inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", id)
}

// await waits until a path of a container's probes answers, or the port and path after a colon.
func (c *cluster) await(id, path string) {
	c.t.Helper()
	if path[0] != ':' {
		path = ":9323" + path
	}
	url, client := "http://"+c.address(id)+path, http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	eventually.True(c.t, url, func() bool {
		r, err := client.Get(url)
		if err != nil {
			return false
		}
		defer r.Body.Close()
		_, _ = io.Copy(io.Discard, r.Body)
		return r.StatusCode == http.StatusOK
	})
}

// The pods start without a warning, and serve again after the manager's pod has got a new address.
func TestManifests(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := newCluster(t)
	c.ovnd("service", "rm", "db")
	c.ovnd("service", "create", "-d", "--name", "db", "--network", "app", "ovnd/whoami")
	eventually.True(t, "db runs", func() bool { return strings.Contains(c.ovnd("service", "ps", "db"), " Running ") })
	c.sidecar = c.startSidecar()
	c.program("container:"+c.sidecar, "/usr/bin/ovnd-whoami", "-port", "8080")
	c.await(c.sidecar, "/readyz")
	c.await(c.sidecar, "/metrics")
	c.await(c.manager, ":8080/")
	c.checkSmall(c.sidecar)
	for _, id := range []string{c.manager, c.sidecar} {
		log := docker(t, "logs", id)
		if strings.Contains(log, `"level":"WARN"`) || strings.Contains(log, `"level":"ERROR"`) {
			t.Errorf("a healthy start has logged:\n%s", log)
		}
	}
	t.Logf("the sidecar's log:\n%s", docker(t, "logs", "--timestamps", c.sidecar))

	old := c.address(c.manager)
	docker(t, "stop", "-t", "50", c.manager)
	c.program(c.network, "/usr/bin/ovnd-whoami") // takes the address
	c.await(c.sidecar, "/readyz")
	c.startManager()
	if c.address(c.manager) == old {
		t.Errorf("the new manager has the old address %s", old)
	}
	c.await(c.manager, ":8080/")
}

// checkSmall checks that a container runs ovnd-guest, and the memory of its processes without their code.
func (c *cluster) checkSmall(id string) {
	if version := docker(c.t, "exec", id, "ovnd", "version"); !strings.Contains(version, "ovnd-guest") {
		c.t.Errorf("the sidecar runs %s", version)
	}
	used := c.sumStatus(id, "RssAnon:")
	if c.t.Logf("the sidecar has %.1f MiB without code", float64(used)/(1<<20)); used > 12<<20 {
		c.t.Error("want at most 12 MiB")
	}
}

// With the manifests' limits, 1,000 stalled connections leave room for the next client, and 3,000 get nobody killed.
func TestManifestsBearStalledConnections(t *testing.T) {
	tier.Full(t)
	tier.Soak(t) // takes minutes
	for _, name := range []string{"in-download-1000", "in-upload-1000", "out-download-1000", "out-upload-1000", "in-download-3000", "out-upload-3000"} {
		t.Run(name, func(t *testing.T) {
			c, parts := newCluster(t), strings.Split(name, "-")
			service, port := "web=8080", "8080"
			if parts[0] == "out" {
				service, port = "db", "5432"
			}
			server := c.startSidecar("-e", "OVND_SERVICE="+service, "-e", "OVND_SERVICE_CHECK=", "-e", "OVND_FORWARD=")
			c.program("container:"+server, "/test/stall", "serve", ":"+port)
			c.await(server, "/readyz")
			limits := map[string]int{c.manager: 512, server: 256}
			network, target := c.network, "manager.ovnd:8080"
			if parts[0] == "out" {
				c.sidecar = c.startSidecar()
				limits[c.sidecar], network, target = 256, "container:"+c.sidecar, "127.0.0.1:5432"
			}
			client := c.program(network, "/test/stall", parts[1], parts[2], target)
			eventually.True(t, "the client has a result", func() bool { return docker(t, "logs", client) != "" })
			result := docker(t, "logs", client)
			if t.Log(result); parts[2] == "1000" && !strings.HasPrefix(result, "held 1000, next client: served") {
				t.Fail()
			}
			c.await(server, "/readyz")
			for id, limit := range limits {
				used := c.memory(id)
				if t.Logf("%d of %d MiB", used, limit); used > limit {
					t.Fail()
				}
			}
		})
	}
}

// memory returns the MiB that a container's processes have had at most, and that its sockets hold now. It does not ask
// the cgroup, because version 1 leaves out the sockets.
func (c *cluster) memory(id string) int {
	pid := docker(c.t, "inspect", "-f", "{{.State.Pid}}", id)
	sockets, err := os.ReadFile("/proc/" + pid + "/net/tcp")
	if err != nil {
		c.t.Fatalf("the container has ended: %v", err)
	}
	sockets6, _ := os.ReadFile("/proc/" + pid + "/net/tcp6") // the machine may have no IPv6
	total := 0
	for line := range strings.Lines(string(slices.Concat(sockets, sockets6))) {
		var sent, received int
		if f := strings.Fields(line); f[7] == "65532" {
			fmt.Sscanf(f[4], "%x:%x", &sent, &received)
		}
		total += sent + received
	}
	return (total + c.sumStatus(id, "VmHWM:") - c.sumStatus(id, "RssFile:")) >> 20
}

// sumStatus returns the bytes of a line in /proc/PID/status, for all processes of a container.
func (c *cluster) sumStatus(id, key string) (total int) {
	for _, pid := range strings.Fields(docker(c.t, "top", id, "-o", "pid"))[1:] {
		status, _ := os.ReadFile("/proc/" + pid + "/status")
		_, rest, _ := strings.Cut(string(status), key)
		kB, _ := strconv.Atoi(strings.Fields(rest + " 0")[0])
		total += kB << 10
	}
	return total
}

// Variables alone start either image as a sidecar, with a read-only root and any user ID. Its health check is right.
func TestSidecarOnAnyPlatform(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := newCluster(t)
	var sidecars []string
	for _, img := range []string{c.image, guestImage(t)} {
		sidecars = append(sidecars, start(t, "--pull", "never", "--network", c.network, "--read-only", "--cap-drop", "ALL", "-u", "4711",
			"--health-interval", "500ms", "--health-start-period", "1s", "-v", c.secret+":/run/secrets:ro", "-e", "OVND_JOIN_TOKEN_FILE=/run/secrets/token",
			"-e", "OVND_JOIN_ADDR=manager.ovnd", "-e", "OVND_EPHEMERAL=true", "-e", "OVND_SERVICE=web=8080", img))
	}
	says := func(id, format, want string) {
		eventually.True(t, want, func() bool { return strings.Contains(docker(t, "inspect", "-f", format, id), want) })
	}
	for _, id := range sidecars {
		says(id, "{{json .State.Health}}", "fails its check")
		c.program("container:"+id, "/usr/bin/ovnd-whoami", "-port", "8080")
		says(id, "is {{.State.Health.Status}}", "is healthy")
	}
	docker(t, "kill", c.manager)
	for _, id := range sidecars {
		eventually.True(t, "it misses its manager", func() bool { return strings.Contains(docker(t, "logs", id), "lost the connection") })
		docker(t, "exec", id, "ovnd", "health")
	}
}
