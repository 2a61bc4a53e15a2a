package cluster

import (
	"context"
	"iter"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
)

/* Large raft messages on slow lines

SwarmKit sends a manager one raft message after the other, and gives each 2 s, or each 4 MiB of a snapshot. So a line
below 17 Mbit/s never carries a large snapshot. With more time, the heartbeats would wait behind it, and the follower
would miss its leader.

Therefore a large message that is slow continues in the background, as snapshots do in etcd, and SwarmKit takes it for
sent. Raft tolerates messages that overtake each other or get lost. It repeats the large message after each heartbeat
until the follower has it, and these copies are dropped. */

const (
	// bulkSize is the size in bytes above which a message is large: more than TCP's initial window.
	bulkSize = 16 << 10
	// bulkWait is how long the messages behind a large one wait for it.
	bulkWait = time.Second
	// snapshotPiece is the size in bytes of the requests that carry a snapshot.
	snapshotPiece = 256 << 10
	// bulkTimeout limits each request: a transaction of 1.5 MB needs that long at 100 kbit/s.
	bulkTimeout = 2 * time.Minute
)

// sendBulkAside keeps large raft messages from holding up the others.
func sendBulkAside(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		open := func(ctx context.Context) (grpc.ClientStream, error) {
			return next(ctx, desc, cc, method, streamer, opts...)
		}
		if m := raftMemberFor(method); m != nil {
			return &raftStream{ctx: ctx, open: open, member: m}, nil
		}
		return open(ctx)
	}
}

// raftMemberFor returns this node's raft member if a method carries raft's messages, and else nil.
func raftMemberFor(method string) *raftMember {
	c := active.Load()
	if c == nil || method != "/docker.swarmkit.v1.Raft/StreamRaftMessage" {
		return nil
	}
	r, _ := c.current()
	return r.snapshot().raft
}

// A raftStream carries one raft message. Only a snapshot has several requests.
type raftStream struct {
	deferredStream
	member *raftMember
}

func raftMessageOf(request any) *raftpb.Message {
	return request.(*swarmapi.StreamRaftMessageRequest).Message
}

// RecvMsg implements [grpc.ClientStream].
func (s *raftStream) RecvMsg(response any) error {
	first := raftMessageOf(s.requests[0])
	if first.Size() <= bulkSize {
		_, err := s.call(s.ctx, slices.Values(s.requests), response)
		return err
	}
	if _, underWay := s.member.bulk.LoadOrStore(first.To, true); underWay {
		return nil
	}
	done := make(chan error, 1)
	go func() {
		err := s.sendBulk()
		s.member.bulk.Delete(first.To)
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(bulkWait):
		return nil
	}
}

// sendBulk sends the message. It gives up when the connection ends, as it does when raft stops.
func (s *raftStream) sendBulk() error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(s.ctx))
	defer cancel()
	timer := time.AfterFunc(bulkTimeout, cancel)
	defer timer.Stop()
	_, err := s.call(ctx, func(yield func(any) bool) {
		for piece := range s.pieces() {
			if piece.Snapshot != nil && !s.member.lacks(piece) {
				cancel() // such as a copy that raft has made just before the end of the original
			}
			if ctx.Err() != nil || !yield(&swarmapi.StreamRaftMessageRequest{Message: piece}) {
				return
			}
			timer.Reset(bulkTimeout)
		}
	}, new(swarmapi.StreamRaftMessageResponse))
	return err
}

// pieces returns the message, or the pieces of a snapshot. A follower joins pieces of any size.
func (s *raftStream) pieces() iter.Seq[*raftpb.Message] {
	return func(yield func(*raftpb.Message) bool) {
		for _, request := range s.requests {
			whole := raftMessageOf(request)
			if whole.Snapshot == nil {
				yield(whole)
				return
			}
			for data := range slices.Chunk(whole.Snapshot.Data, snapshotPiece) {
				piece := *whole
				piece.Snapshot = &raftpb.Snapshot{Metadata: whole.Snapshot.Metadata, Data: data}
				if !yield(&piece) {
					return
				}
			}
		}
	}
}

// lacks reports whether this manager still leads the receiver of a snapshot, and that still needs it.
func (m *raftMember) lacks(snapshot *raftpb.Message) bool {
	st := m.node.Status()
	follower, leads := st.Progress[snapshot.To]
	return leads && st.Term == snapshot.Term && follower.Match < snapshot.Snapshot.Metadata.Index
}
