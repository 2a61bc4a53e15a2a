package cluster

import (
	"testing"

	"github.com/moby/swarmkit/v2/manager/state/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A request that a full disk has ended must wait for that explanation, however raft has ended it.
func TestRaftInterruptions(t *testing.T) {
	for err, want := range map[error]bool{
		status.Error(codes.Canceled, "context canceled"):             true,
		status.Error(codes.Unknown, raft.ErrLostLeadership.Error()):  true,
		status.Error(codes.Unknown, raft.ErrStopped.Error()):         true,
		status.Error(codes.Unknown, raft.ErrRequestTooLarge.Error()): false,
		status.Error(codes.NotFound, "service web not found"):        false,
	} {
		if got := isRaftInterruption(err); got != want {
			t.Errorf("%v: got %v, want %v", err, got, want)
		}
	}
}
