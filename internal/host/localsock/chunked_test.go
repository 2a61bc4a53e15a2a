package localsock

import (
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

func TestOnlyCloseWriteEndsInGoodOrder(t *testing.T) {
	for _, complete := range []bool{true, false} {
		a, b := net.Pipe()
		go func() {
			sender := NewChunked(a, a)
			defer sender.Close()
			for _, text := range []string{"first ", "", "half"} {
				io.WriteString(sender, text)
			}
			if complete {
				sender.CloseWrite()
			}
		}()
		got, err := io.ReadAll(NewChunked(b, b))
		if string(got) != "first half" || complete && err != nil || !complete && !neterr.Is(err, syscall.ECONNRESET) {
			t.Errorf("complete=%t: read %q and %v", complete, got, err)
		}
	}
}
