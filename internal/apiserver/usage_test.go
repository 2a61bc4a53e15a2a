package apiserver

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/system"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// TestEmptyLists: on an empty node, lists and prunes return status 200 and an
// empty result, in the oldest and the newest version.
func TestEmptyLists(t *testing.T) {
	c := serve(t, newFakeNode()).httpClient(t)
	for _, tt := range []struct{ method, path, want string }{
		{"GET", "/images/json", "[]"},
		{"GET", "/containers/json", "[]"},
		{"GET", "/plugins", "[]"},
		{"GET", "/volumes", `{"Volumes":[],"Warnings":[]}`},
		{"POST", "/containers/prune", `{"ContainersDeleted":[],"SpaceReclaimed":0}`},
		{"POST", "/images/prune", `{"ImagesDeleted":[],"SpaceReclaimed":0}`},
		{"POST", "/volumes/prune", `{"VolumesDeleted":[],"SpaceReclaimed":0}`},
		{"GET", "/v1.41/system/df", `{"LayersSize":0,"Images":[],"Containers":[],"Volumes":[],"BuildCache":[]}`},
		{"GET", "/v1.42/system/df?type=volume", `{"LayersSize":0,"Volumes":[]}`},
		{"GET", "/system/df?verbose=1", `{"ImageUsage":{},"ContainerUsage":{},"VolumeUsage":{},"BuildCacheUsage":{}}`},
	} {
		paths := []string{tt.path}
		if !strings.Contains(tt.path, "/system/") {
			paths = []string{"/v" + apicore.MinAPIVersion + tt.path, "/v" + apicore.APIVersion + tt.path}
		}
		for _, path := range paths {
			code, _, body := request(t, c, tt.method, path, "", "")
			if code != http.StatusOK || strings.TrimSpace(body) != tt.want {
				t.Errorf("%s %s: status %d, %s; want %s", tt.method, path, code, body, tt.want)
			}
		}
	}
}

// TestLegacyEvents: clients before 1.52 find an event's ID, status and image in the old
// fields.
func TestLegacyEvents(t *testing.T) {
	m := model.ContainerEvent(model.Container{ID: "abc", Name: "web", Image: "nginx"}, events.ActionDie, nil)
	for version, want := range map[string]string{"1.41": "abc die nginx", "1.52": "  "} {
		b, err := json.Marshal(eventFor(version, m))
		if err != nil {
			t.Fatal(err)
		}
		var got struct {
			ID, Status, From string
			Action           string
		}
		if err := json.Unmarshal(b, &got); err != nil {
			t.Fatal(err)
		}
		if s := got.ID + " " + got.Status + " " + got.From; s != want || got.Action != "die" {
			t.Errorf("version %s: %s", version, b)
		}
	}
}

// TestUsageOfRemovedImages: the images that were removed during a build count until its end.
func TestUsageOfRemovedImages(t *testing.T) {
	s, images := serveTwoImages(t)
	reclaimable := func() int64 {
		var usage system.DiskUsage
		_, _, out := request(t, s.httpClient(t), "GET", "/system/df?type=image", "", "")
		if err := json.Unmarshal([]byte(out), &usage); err != nil || usage.ImageUsage == nil {
			t.Fatal(out, err)
		}
		return usage.ImageUsage.Reclaimable
	}
	before, build := reclaimable(), images.(imageStore).BeginBuild()
	if _, _, err := images.Prune(func(*image.Image) bool { return true }); err != nil {
		t.Fatal(err)
	}
	during := reclaimable()
	build.End()
	if after := reclaimable(); during < before || after != 0 {
		t.Errorf("%d bytes before the removal, %d after it, %d after the build", before, during, after)
	}
}
