package confine

import (
	"strings"
	"testing"
)

func TestCapabilities(t *testing.T) {
	caps, err := leave([]string{"net_admin"}, []string{"ALL"})
	if err != nil || strings.Join(caps, " ") != "NET_ADMIN" {
		t.Errorf("%v, %v", caps, err)
	}
	if _, err := leave([]string{"FLY"}, nil); err == nil {
		t.Error("there is a capability FLY")
	}
}
