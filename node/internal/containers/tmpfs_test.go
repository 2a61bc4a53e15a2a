package containers

import (
	"errors"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Containers that are created later share the tmpfs of a running one, with its size, until the last of them ends.
func TestLaterContainersShareTmpfs(t *testing.T) {
	s := newTestStore(t)
	create := func(script, target string, readOnly bool) string {
		return s.create(script, func(c *apiserver.CreateContainer) {
			c.HostConfig.Mounts = []mount.Mount{{
				Type: mount.TypeVolume, Source: "memory", Target: target, ReadOnly: readOnly,
				VolumeOptions: &mount.VolumeOptions{DriverConfig: &mount.Driver{Options: map[string]string{"type": "tmpfs", "o": "size=64k"}}},
			}}
		})
	}
	run := func(script string, readOnly bool) {
		t.Helper()
		id := create(script, "/v", readOnly)
		wait, err := s.ContainerWait(id, container.WaitConditionNextExit)
		s.must(errors.Join(err, s.StartContainer(t.Context(), id)))
		if exit, err := wait(t.Context()); err != nil || exit.Code != 0 {
			t.Fatalf("%s: exit %+v, %v: %s", script, exit, err, s.logOf(id))
		}
	}
	stop := func(id string) { s.must(s.ContainerKill(t.Context(), id, 9)) }

	first, started := create(forever, "/first", true), make(chan error, 1)
	go func() { started <- s.StartContainer(t.Context(), first) }()
	eventually.True(t, "the first container is starting", func() bool { return s.node.Runner.Task(first) != nil })
	run("echo x >/v/file && ! printf %99999s x >/v/large", false)
	s.must(<-started)
	run("test -e /v/file && ! touch /v/other", true)

	second := create(forever, "/second", false)
	s.must(s.StartContainer(t.Context(), second))
	stop(first)
	run("test -e /v/file", false)
	stop(second)
	run("test ! -e /v/file", false)
}
