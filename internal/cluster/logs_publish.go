package cluster

import (
	"sync"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
)

// A batch leaves logBatchDelay after its first line, or when it has logBatchLines lines or logBatchSize bytes of them.
const (
	logBatchDelay = 5 * time.Millisecond
	logBatchLines = 256
	logBatchSize  = 64 << 10
)

// A publishStream carries the lines of one subscription. Its tasks send at once, which gRPC does not allow. The agent
// makes a message of each line, so the stream joins them: the leader passes a message of many lines on as one.
type publishStream struct {
	grpc.ClientStream

	mu    sync.Mutex
	batch swarmapi.PublishLogsMessage // gRPC encodes it before SendMsg returns, so its memory is used again
	data  []byte                      // of the lines in batch
	timer *time.Timer                 // sends batch
	err   error                       // of the first send that has failed
}

// SendMsg implements [grpc.ClientStream]. It may return the error of earlier lines.
func (s *publishStream) SendMsg(m any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	msg := m.(*swarmapi.PublishLogsMessage)
	if msg.Close { // the leader ignores the lines of such a message
		s.flushLocked()
		return s.ClientStream.SendMsg(msg)
	}
	if len(s.batch.Messages) == 0 {
		s.batch.SubscriptionID, s.timer = msg.SubscriptionID, time.AfterFunc(logBatchDelay, s.flush)
	}
	for _, line := range msg.Messages {
		s.data = append(s.data, line.Data...) // the log's reader overwrites its own
		line.Data = s.data[len(s.data)-len(line.Data):]
		s.batch.Messages = append(s.batch.Messages, line)
	}
	if len(s.batch.Messages) >= logBatchLines || len(s.data) >= logBatchSize {
		s.flushLocked()
	}
	return s.err
}

// CloseSend implements [grpc.ClientStream].
func (s *publishStream) CloseSend() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushLocked()
	return s.ClientStream.CloseSend()
}

func (s *publishStream) flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushLocked()
}

func (s *publishStream) flushLocked() {
	if len(s.batch.Messages) == 0 {
		return
	}
	if s.timer.Stop(); s.err == nil {
		s.err = s.ClientStream.SendMsg(&s.batch)
	}
	s.batch.Messages, s.data = s.batch.Messages[:0], s.data[:0]
}
