package shim

import (
	"fmt"
	"testing"
)

func TestIncludedSSHConfigs(t *testing.T) {
	config := "# Include no\nHost *\n  include \"a.conf\" /etc/b/*.conf\nINCLUDE=c\nIncludes d\n"
	if got, want := fmt.Sprint(included([]byte(config))), "[a.conf /etc/b/*.conf c]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
