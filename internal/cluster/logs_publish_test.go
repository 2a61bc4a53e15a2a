package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
)

// A recordedStream has the lines of each message that was sent.
type recordedStream struct {
	grpc.ClientStream
	sent chan string
}

func (s recordedStream) SendMsg(m any) error {
	msg := m.(*swarmapi.PublishLogsMessage)
	var text strings.Builder
	for _, line := range msg.Messages {
		text.Write(line.Data)
	}
	s.sent <- fmt.Sprint(msg.SubscriptionID, ":", text.String(), ":", msg.Close)
	return nil
}

func TestLinesArePublishedInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan string, 2*logBatchLines)
		s, reused := &publishStream{ClientStream: recordedStream{sent: sent}}, make([]byte, 1)
		publish := func(lines string) {
			for _, reused[0] = range []byte(lines) {
				s.SendMsg(&swarmapi.PublishLogsMessage{SubscriptionID: "s", Messages: []swarmapi.LogMessage{{Data: reused}}})
			}
		}
		full := strings.Repeat("x", logBatchLines)
		publish(full + "ab")
		time.Sleep(2 * logBatchDelay)
		publish("cd")
		s.SendMsg(&swarmapi.PublishLogsMessage{SubscriptionID: "s", Close: true})
		got := []string{<-sent, <-sent, <-sent, <-sent}
		if want := []string{"s:" + full + ":false", "s:ab:false", "s:cd:false", "s::true"}; !slices.Equal(got, want) {
			t.Errorf("sent %q", got)
		}
	})
}
