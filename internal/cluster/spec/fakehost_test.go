package spec

import (
	"context"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A fakeHost accepts everything for which it has no function.
type fakeHost struct {
	pinImage    func(context.Context, ImageRequest) (string, string, error)
	checkTask   func(*model.Task) error
	invitations []string
}

func (h fakeHost) manager() *Manager { return &Manager{Host: h} }

func (h fakeHost) PinImage(ctx context.Context, r ImageRequest) (string, string, error) {
	if h.pinImage == nil {
		return r.Image, "", nil
	}
	return h.pinImage(ctx, r)
}

func (h fakeHost) CheckTask(t *model.Task) error {
	if h.checkTask == nil {
		return nil
	}
	return h.checkTask(t)
}

func (fakeHost) CheckPorts([]directory.Port) error { return nil }
func (fakeHost) IsHostNetwork(string) bool         { return false }
func (h fakeHost) InvitationNames() []string       { return h.invitations }
