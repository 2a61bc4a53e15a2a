package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/lab"
)

const benchFile = `services:
  db: {image: bench/app}
  api: {image: bench/app}
  web: {image: bench/app, ports: ["8080:80"]}
`

// benchScript prints a line at its start and one at its end. Between them each service has to accept a connection.
const benchScript = `echo; for at in db/80 api/80 localhost/8080; do exec 3<>/dev/tcp/$at || exit; done; echo`

// BenchmarkTest runs `ovnd test` with three services from a cached image. It reports the seconds until the command
// starts, and those from its end until ovnd has removed everything and ended. Of runs at once the slowest counts.
func BenchmarkTest(b *testing.B) {
	host, home := lab.New(b).Host("machine"), b.TempDir()
	l := newLayer(b)
	l.copy("ovnd-whoami", ovndPath)
	l.save(filepath.Join(home, "app.tar"), runtime.GOARCH, map[string]v1.Config{"bench/app": {Entrypoint: []string{"/ovnd-whoami"}}})
	if err := os.WriteFile(filepath.Join(home, "compose.yml"), []byte(benchFile), 0o600); err != nil {
		b.Fatal(err)
	}
	if _, _, err := timeTest(host, home, "--load", "app.tar"); err != nil {
		b.Fatal(err)
	}
	for _, c := range []struct{ nodes, runs int }{{1, 1}, {3, 1}, {1, 8}} {
		b.Run(fmt.Sprintf("nodes=%d/runs=%d", c.nodes, c.runs), func(b *testing.B) {
			var start, end float64
			for b.Loop() {
				starts, ends := make([]float64, c.runs), make([]float64, c.runs)
				var group errgroup.Group
				for i := range c.runs {
					group.Go(func() (err error) {
						starts[i], ends[i], err = timeTest(host, home, "--nodes", strconv.Itoa(c.nodes))
						return err
					})
				}
				if err := group.Wait(); err != nil {
					b.Fatal(err)
				}
				start, end = start+slices.Max(starts), end+slices.Max(ends)
			}
			b.ReportMetric(start/float64(b.N), "s-to-start")
			b.ReportMetric(end/float64(b.N), "s-to-remove")
		})
	}
}

// timeTest runs `ovnd test` once, and returns the two times of BenchmarkTest.
func timeTest(host *lab.Host, home string, flags ...string) (start, end float64, err error) {
	cmd := exec.Command(ovndPath, slices.Concat([]string{"test", "-c", "compose.yml"}, flags, []string{"--", "bash", "-c", benchScript})...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = home, &stderr
	cmd.Env = append(os.Environ(), "HOME="+home, "XDG_CACHE_HOME=", "XDG_RUNTIME_DIR=")
	ordinaryUser(cmd)
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return 0, 0, err
	}
	began := time.Now()
	if err := host.Do(cmd.Start); err != nil {
		return 0, 0, err
	}
	lines := bufio.NewScanner(stdout)
	lines.Scan()
	start = time.Since(began).Seconds()
	lines.Scan()
	ended := time.Now()
	if err := cmd.Wait(); err != nil {
		return 0, 0, fmt.Errorf("%w: %s", err, &stderr)
	}
	return start, time.Since(ended).Seconds(), nil
}
