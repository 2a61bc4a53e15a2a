package protocol

import (
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

func TestFitQueues(t *testing.T) {
	for _, c := range []struct{ devices, queues, want int }{
		{2, 4, 4}, {16, 32, 15}, {maxDevices, 128, 3}, {1, 1000, maxQueues}, {maxDevices, 1, 1},
	} {
		ifs := make([]model.Interface, c.devices)
		for i := range ifs {
			ifs[i].Queues = c.queues
		}
		total := 0
		for _, in := range fitQueues(ifs) {
			total += in.Queues
			if in.Queues < c.want {
				t.Errorf("%d devices of %d queues: one has %d left, want %d", c.devices, c.queues, in.Queues, c.want)
			}
		}
		if total > maxQueues || ifs[0].Queues != c.queues {
			t.Errorf("%d devices of %d queues: %d queues in all", c.devices, c.queues, total)
		}
	}
}
