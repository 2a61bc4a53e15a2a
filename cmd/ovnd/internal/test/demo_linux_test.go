package test

import (
	"strings"
	"testing"
)

func TestDemoWarnsOfMemory(t *testing.T) {
	var small, large strings.Builder
	warnOfMemory(&small, 470<<20)
	warnOfMemory(&large, 960<<20)
	if !strings.Contains(small.String(), "has 470 MiB") || large.Len() > 0 {
		t.Errorf("with 470 MiB %q, with 960 MiB %q", &small, &large)
	}
}
