package containers

import (
	"testing"

	cerrdefs "github.com/containerd/errdefs"
)

// The init of a running container may need a while to reconnect to a restarted node. Until
// then nothing can open the container's files.
func TestFilesOfReconnectingContainer(t *testing.T) {
	s := newTestStore(t)
	c := s.get(s.create(forever, nil))
	req, err := s.request(c.record())
	s.must(err)
	task, err := s.node.Runner.Prepare(t.Context(), req) // it has no init
	s.must(err)
	s.Adopt(task)
	if _, _, err := s.files(c.id); !cerrdefs.IsUnavailable(err) {
		t.Errorf("error %v, want that the container is unavailable", err)
	}
}
