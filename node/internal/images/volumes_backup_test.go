package images

import (
	"errors"
	"slices"
	"testing"
)

// Managers may back up only these volumes.
func TestVolumesOfServices(t *testing.T) {
	v := Volumes{dir: t.TempDir()}
	err := errors.Join(
		v.create("service", nil, nil), v.MarkService("service"),
		v.create("tmpfs", nil, map[string]string{"type": "tmpfs", "device": "tmpfs"}), v.MarkService("tmpfs"),
		v.create("user", nil, nil),
	)
	if err != nil {
		t.Fatal(err)
	}
	if names, err := v.OfServices(); err != nil || !slices.Equal(names, []string{"service"}) {
		t.Errorf("got %q, %v", names, err)
	}
}
