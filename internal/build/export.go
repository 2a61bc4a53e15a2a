package build

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	"github.com/moby/buildkit/session/filesync"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"github.com/tonistiigi/fsutil"

	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/image"
)

// ImageExporter is the type of the output that stores an image.
const ImageExporter = "moby"

// CheckOutputs returns an error for outputs that ovnd lacks, and for bad names.
func CheckOutputs(outputs []*control.Exporter) error {
	for _, o := range outputs {
		switch {
		case o.Type == "local" || o.Type == "tar":
		case o.Type != ImageExporter && o.Type != "image":
			return refuse(`outputs of type %s are not supported: build an image, and use "ovnd image save"`, o.Type)
		case o.Attrs["push"] == "true":
			return refuse(`the node does not push for this client: use "ovnd build --push", or "docker push" afterwards`)
		}
		for _, name := range namesOf(o) {
			if n, err := image.ParseName(name); err != nil || n.Digest != "" {
				return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("invalid tag %q: want NAME[:TAG], with a name in lower case", name))
			}
		}
	}
	return nil
}

func namesOf(o *control.Exporter) []string {
	return strings.FieldsFunc(o.Attrs["name"], func(r rune) bool { return r == ',' })
}

// Export runs the steps of a result, and writes the outputs. It returns BuildKit's response, which has an image's ID.
func (j *Job) Export(res *gateway.Result, outputs []*control.Exporter) (response map[string]string, err error) {
	var s snapshot
	if ref, ok := res.Ref.(*Reference); ok {
		if s, err = j.solve(j.ctx, ref.graph, ref.graph.head); err != nil {
			return nil, err
		}
	}
	response = make(map[string]string)
	for i, o := range outputs {
		switch o.Type {
		case "local", "tar":
			v := j.newVertex("", "exporting to client", nil).start()
			err = v.end(j.sendFiles(s, i, o.Type == "tar"))
		default:
			v := j.newVertex("", "exporting to image", nil).start()
			err = v.end(j.addImage(s, res.Metadata[exptypes.ExporterImageConfigKey], namesOf(o), v, response))
		}
		if err != nil {
			return nil, err
		}
	}
	return response, nil
}

func (j *Job) addImage(s snapshot, config []byte, names []string, v *vertex, response map[string]string) (err error) {
	if s, err = j.inStore(s); err != nil {
		return err
	}
	if config, err = completeConfig(config, s); err != nil {
		return fmt.Errorf("the image's configuration: %w", err)
	}
	if j.ctx.Err() != nil { // an interrupted build leaves no tag
		return context.Cause(j.ctx)
	}
	img, err := j.store.AddImage(config, s.image().Layers, names)
	if err != nil {
		return err
	}
	v.status(0, "writing image %s", img.ID)
	for _, name := range names {
		v.status(0, "naming to %s", name)
		if tagged := j.builder.cfg.Tagged; tagged != nil {
			tagged(img, name)
		}
	}
	response[exptypes.ExporterImageDigestKey], response[exptypes.ExporterImageConfigDigestKey] = img.ID, img.ID
	response["image.name"] = strings.Join(names, ",")
	return nil
}

// completeConfig adds the layers and times to the frontend's configuration, and keeps its other fields as they are.
// All times are those of layers, so a build from the cache gives the same ID.
func completeConfig(config []byte, s snapshot) (_ []byte, err error) {
	if len(config) == 0 {
		config, _ = json.Marshal(ocispec.Image{Platform: platforms.DefaultSpec()}) // it is plain data
	}
	var fields map[string]json.RawMessage
	var old ocispec.Image
	if err := errors.Join(json.Unmarshal(config, &fields), json.Unmarshal(config, &old)); err != nil || fields == nil {
		return nil, errors.Join(errors.New("not a JSON object"), err)
	}
	history, created := completeHistory(old.History, s.layers)
	set := map[string]any{"history": history, "rootfs": v1.RootFS{Type: "layers", DiffIDs: s.diffs()}}
	if created != nil {
		set["created"] = created
	}
	for name, value := range set {
		if fields[name], err = json.Marshal(value); err != nil {
			return nil, err
		}
	}
	return json.Marshal(fields)
}

// completeHistory gives each layer one entry, and each entry a time. It also returns the last time.
func completeHistory(entries []ocispec.History, layers []layer) (history []ocispec.History, last *time.Time) {
	lacking := len(layers)
	for _, h := range entries {
		if !h.EmptyLayer {
			lacking--
		}
	}
	history = append(make([]ocispec.History, max(lacking, 0)), entries...) // a base image may have no history
	for i := range history {
		h := &history[i]
		h.EmptyLayer = h.EmptyLayer || len(layers) == 0
		if !h.EmptyLayer {
			if created := layers[0].created; h.Created == nil && !created.IsZero() {
				h.Created = &created
			}
			layers = layers[1:]
		}
		if h.Created == nil {
			h.Created = last
		}
		last = h.Created
	}
	return history, last
}

// sendFiles sends the files of a snapshot to the client's output with an index, as they are or as an archive.
func (j *Job) sendFiles(s snapshot, index int, asArchive bool) error {
	if j.client.Session == nil {
		return refuse("an output of files needs a client with a BuildKit session")
	}
	caller, err := j.client.Session(j.ctx, "")
	if err != nil {
		return err
	}
	tree, err := j.treeOf(s)
	if err != nil {
		return err
	}
	if asArchive {
		w, err := filesync.CopyFileWriter(j.ctx, nil, index, caller)
		if err != nil {
			return err
		}
		return errors.Join(j.work(worker.Request{Export: &tree}, w), w.Close())
	}
	r, w := io.Pipe()
	exported := make(chan struct{})
	go func() {
		defer close(exported)
		w.CloseWithError(j.work(worker.Request{Export: &tree}, w))
	}()
	dir, err := j.unpack(r, nil)
	r.CloseWithError(os.ErrClosed)
	<-exported
	if err != nil {
		return err
	}
	files, err := fsutil.NewFS(dir)
	if err != nil {
		return err
	}
	return filesync.CopyToCaller(j.ctx, files, index, caller, nil)
}
