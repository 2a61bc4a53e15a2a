package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// dockerEnv names the socket of a Docker engine, as unix:///PATH. The tests pull nothing there, and remove their images.
	dockerEnv = "OVND_DOCKER"
	// debianEnv names a directory of tools/debian-root.sh.
	debianEnv = "OVND_DEBIAN"
)

// dockerFlags returns the flags with which ovnd's commands use the engine of dockerEnv, and removes images there at the end.
func dockerFlags(t *testing.T, n *node, images ...string) []string {
	t.Helper()
	if os.Getenv(dockerEnv) == "" {
		t.Skip("needs an engine to compare with: set " + dockerEnv)
	}
	flags := []string{"-H", os.Getenv(dockerEnv)}
	t.Cleanup(func() { exec.Command(ovndPath, slices.Concat(flags, []string{"image", "rm", "-f"}, images)...).Run() })
	return slices.Clip(flags)
}

// TestBuildsOfDocker shows that Docker builds the images that TestBuild expects of ovnd.
func TestBuildsOfDocker(t *testing.T) {
	tier.Soak(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "client", addrs[0])
	image := "ovnd-test-" + model.NewID()[:8]
	flags := dockerFlags(t, n, image, buildImage)
	n.must(append(flags, "image", "load", "-i", buildBase(t, buildImage))...)
	for _, c := range buildCases {
		if !c.needsNewDocker { // its line "# syntax" would make Docker pull
			n.runSubtests(subtest{c.name, func(t *testing.T, n *node) {
				defer n.run(append(flags, "image", "rm", image)...)
				c.check(t, n, image, flags...)
			}})
		}
	}
}

const (
	debianImage = "ovnd-test-debian:1"
	aptStep     = "FROM " + debianImage + "\nRUN --mount=source=debs,target=/debs DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends /debs/*.deb\n"
)

func debianDir(t *testing.T) string {
	t.Helper()
	if os.Getenv(debianEnv) == "" {
		t.Skip("needs Debian's files: set " + debianEnv)
	}
	return os.Getenv(debianEnv)
}

// buildText builds a Dockerfile's text with a context, on the node or on the engine that flags name.
func (n *node) buildText(flags []string, dockerfile, dir string, args ...string) {
	n.t.Helper()
	cmd := n.command(n.t.Context(), slices.Concat(flags, []string{"build", "--network", "none", "-f", "-", dir}, args)...)
	var output lockedBuffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(dockerfile), &output, &output
	if err := n.host.Start(cmd).Wait(); err != nil {
		n.t.Fatalf("%v: %s", err, output.String())
	}
}

// TestBuildDebian installs real packages with one user ID, and uses the image on ovnd and on Docker.
func TestBuildDebian(t *testing.T) {
	tier.Soak(t)
	const image = "ovnd-test-postgres"
	dir := debianDir(t)
	n := singleNode(t)
	flags := dockerFlags(t, n, image)
	n.must("image", "import", filepath.Join(dir, "debian.tar"), debianImage)
	n.buildText(nil, aptStep+`RUN useradd -m carol && usermod -u 69637 carol && echo 'carol ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/carol
RUN pg_ctlcluster 15 main start && su postgres -c 'psql -c "create table kept as select 42 as answer"' && pg_ctlcluster 15 main stop
USER carol
RUN [ "$(sudo id -u) $(sudo -u postgres id -un) $(stat -c %u ~)" = "0 postgres 69637" ] && sudo -n runuser -u postgres -- true && sudo setpriv --reuid 7 --regid 7 --clear-groups true
USER root
`, dir, "-t", image)
	archive := filepath.Join(t.TempDir(), "image.tar")
	n.must("image", "save", "-o", archive, image)
	n.must(append(flags, "image", "load", "-i", archive)...)
	const query = `su postgres -c 'pg_ctlcluster 15 main start -o --ssl=$SSL >/dev/null && psql -tAc "table kept"'`
	if got := n.must(append(flags, "container", "run", "--rm", "--pull", "never", "--network", "none", "-e", "SSL=on", image, "sh", "-c", "cd /; "+query)...); got != "42" {
		t.Errorf("on Docker the database says %q", got)
	}
	upgrade := "dpkg -i /debs/util-linux_*.deb >/dev/null && echo upgraded"
	// With one user ID, root's TLS key seems to be the server's own, for which its mode is too wide.
	if got := n.must("container", "run", "--rm", "-e", "SSL=off", "-v", filepath.Join(dir, "debs")+":/debs:ro", image, "sh", "-c", "cd /; "+query+" && "+upgrade); got != "42\nupgraded" {
		t.Errorf("on ovnd the container says %q", got)
	}
}

// TestBuildFigures is the benchmark of builds: it prints the figures of docs/guides/builds.md, beside Docker's BuildKit.
func TestBuildFigures(t *testing.T) {
	tier.Soak(t)
	n := builderNode(t)
	flags := dockerFlags(t, n, buildImage, debianImage)
	n.must(append(flags, "image", "load", "-i", buildBase(t, buildImage))...)
	beside := func(t *testing.T, pairs int, dockerfile, dir string, args ...string) {
		onDocker := func() {
			image := "ovnd-test-" + model.NewID()[:8]
			n.buildText(dockerFlags(t, n, image), dockerfile, dir, append(args, "-t", image)...)
		}
		printMedians(t, "s", pairs, inSeconds("ovnd", func() { n.buildText(nil, dockerfile, dir, args...) }), inSeconds("Docker", onDocker))
	}
	steps, empty := "FROM "+buildImage+"\n", t.TempDir()
	for i := range 10 {
		steps += fmt.Sprintf("RUN echo %d >/file%[1]d\n", i)
	}
	run := subtests(t, n)
	run("ten short steps", func(t *testing.T) { beside(t, 5, steps, empty, "--no-cache") })
	run("unchanged", func(t *testing.T) { beside(t, 9, steps, empty) })
	run("large context", func(t *testing.T) {
		dockerfile, dir := "FROM "+buildImage+"\nCOPY . /src\n", contextWithFiles(t, 50_000)
		beside(t, 1, dockerfile, dir)
		beside(t, 5, dockerfile, dir)
		before := n.bytesWritten()
		n.buildText(nil, dockerfile, dir)
		t.Logf("an unchanged build writes %d kB", (n.bytesWritten()-before)/1000)
	})
	run("apt", func(t *testing.T) {
		debian := debianDir(t)
		for _, engine := range [][]string{nil, flags} {
			n.must(append(engine, "image", "import", filepath.Join(debian, "debian.tar"), debianImage)...)
		}
		beside(t, 3, aptStep, debian, "--no-cache")
	})
	run("files", func(t *testing.T) {
		copyFiles := func(count int) func() {
			dir := contextWithFiles(t, count)
			return func() { n.buildText(nil, "FROM "+buildImage+"\nCOPY . /src\n", dir, "--no-cache") }
		}
		printMedians(t, "s", 3, inSeconds("20,000 files", copyFiles(20_000)), inSeconds("2,000 files", copyFiles(2_000)))
	})
}

func contextWithFiles(t *testing.T, count int) string {
	dir, files := t.TempDir(), make(map[string]string)
	for i := range count {
		files[fmt.Sprintf("d%d/f%d", i/100, i)] = fmt.Sprint(i)
	}
	writeContext(t, dir, files)
	return dir
}

// bytesWritten returns what the node and its ended children have written to disks.
func (n *node) bytesWritten() (written int) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", n.status().PID))
	_, count, _ := strings.Cut(string(text), "write_bytes:")
	if _, err := fmt.Sscan(count, &written); err != nil {
		n.t.Fatal(err)
	}
	return written
}
