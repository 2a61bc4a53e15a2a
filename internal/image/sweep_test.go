package image

import (
	"os"
	"testing"
)

// TestRemoveWhileBusy: the files of a removed image go when the operations that kept them have ended.
func TestRemoveWhileBusy(t *testing.T) {
	ref := newTestImage(t).host + "/app:1"
	for name, begin := range map[string]func(*Store, *Image) (end func()){
		"builds":     func(s *Store, _ *Image) func() { return s.BeginBuild().End },
		"containers": (*Store).Hold,
	} {
		s := open(t)
		img := pull(t, s, ref)
		endFirst, endSecond := begin(s, img), begin(s, img)
		must(s.Remove(ref, true))
		endFirst()
		if left := must(s.Leftovers()); !s.hasLayer(img.Layers[0].Digest) || name == "builds" && left < img.Size() {
			t.Errorf("%s: the layer is gone too early, or %d bytes of leftovers lack it", name, left)
		}
		endSecond()
		if blobs := must(os.ReadDir(s.path(dirBlobs))); len(blobs) > 0 || must(s.Leftovers()) > 0 {
			t.Errorf("%s leave %v", name, blobs)
		}
	}
}
