package apiserver

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/distribution/reference"
	"github.com/google/go-containerregistry/pkg/authn"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/events"
	imagetypes "github.com/moby/moby/api/types/image"
	"github.com/moby/moby/api/types/jsonstream"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// ImageBackend stores the node's container images.
type ImageBackend interface {
	List() ([]*image.Image, error)
	Get(name string) (*image.Image, error)
	// Digest returns the digest by which a service's image is pinned, for an image on
	// any node or in its registry. It is empty for a program of the machine. platforms
	// are those for which the image exists, if known.
	Digest(ctx context.Context, name, encodedAuth string) (digest string, platforms []ocispec.Platform, err error)
	Pull(ctx context.Context, name string, o image.PullOptions) (*image.Image, error)
	// Load stores the images of an archive that are for the wanted platforms, or all without platforms.
	Load(ctx context.Context, r io.Reader, wanted ...ocispec.Platform) ([]string, error)
	Save(ctx context.Context, w io.Writer, images []string) error
	Tag(image, name string) error
	Remove(name string, force bool) ([]image.Removed, error)
	// Prune removes the images that no container uses and for which selected returns
	// true. It returns the number of bytes freed.
	Prune(selected func(*image.Image) bool) ([]image.Removed, int64, error)
	// Leftovers returns the size in bytes of the files that belong to no image, which Prune removes too.
	Leftovers() (int64, error)
	// Tags returns the tags of a repository in the registry.
	Tags(ctx context.Context, name string, o image.PullOptions) ([]string, error)
	// Import creates an image from an archive of files.
	Import(ctx context.Context, files io.Reader, req ImportImage) (*image.Image, error)
	// Push uploads an image to the registry in its name.
	Push(ctx context.Context, name string, o image.PushOptions) (image.Pushed, error)
	// Login checks credentials with a registry.
	Login(ctx context.Context, server string, auth authn.AuthConfig) error
}

// ImportImage describes an image to create from an archive of files.
type ImportImage struct {
	Name    string // empty: the image has no name
	Comment string
	Changes []string // instructions of a Dockerfile that change no files
	// Architecture and Variant are those of the image's CPU. Empty: the node's.
	Architecture, Variant string
}

// routes returns Docker's calls about images.
func (s imageServer) routes() []router.Route {
	return []router.Route{
		router.NewGetRoute("/images/json", s.list),
		router.NewGetRoute("/images/search", s.search),
		router.NewGetRoute("/images/get", s.save),
		router.NewGetRoute("/images/{name:.*}/get", s.save),
		router.NewGetRoute("/images/{name:.*}/history", s.history),
		router.NewGetRoute("/images/{name:.*}/json", s.inspect),
		router.NewPostRoute("/images/create", s.create),
		router.NewPostRoute("/images/load", s.load),
		router.NewPostRoute("/images/prune", s.prune),
		router.NewPostRoute("/images/{name:.*}/push", s.push),
		router.NewPostRoute("/images/{name:.*}/tag", s.tag),
		router.NewDeleteRoute("/images/{name:.*}", s.remove),
		router.NewGetRoute("/distribution/{name:.*}/json", s.digest),
		router.NewPostRoute("/auth", s.login),
	}
}

type imageServer struct {
	images     ImageBackend
	containers ContainerBackend
	events     *model.EventLog
}

// publish publishes an event of an image with the image's labels. img is nil if the
// node does not have the image any more.
func (s imageServer) publish(action events.Action, id, name string, img *image.Image) {
	attributes := map[string]string{}
	if img != nil {
		maps.Copy(attributes, img.Config.Config.Labels)
	}
	attributes["name"] = name
	s.events.Publish(events.Message{Type: events.ImageEventType, Action: action, Actor: events.Actor{ID: id, Attributes: attributes}})
}

// imageError returns the error with the class that selects Docker's HTTP status.
func imageError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, image.ErrNotFound):
		return cerrdefs.ErrNotFound.WithMessage(err.Error())
	case errors.Is(err, image.ErrInUse), errors.Is(err, image.ErrSeveralNames):
		return cerrdefs.ErrConflict.WithMessage(err.Error())
	case errors.Is(err, image.ErrNoArchive):
		return cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	return err
}

// imageNames returns Docker's RepoTags and RepoDigests.
func imageNames(img *image.Image) (tags, digests []string) {
	tags, digests = []string{}, []string{}
	for _, full := range img.Names {
		n, err := image.ParseName(full)
		if err != nil || n.Repository == image.Unnamed {
			continue
		}
		if n.Tag != "" {
			tags = append(tags, image.Familiar(full))
		}
		if digest := image.Familiar(n.Repository + "@" + img.Digest()); !slices.Contains(digests, digest) {
			digests = append(digests, digest)
		}
	}
	return tags, digests
}

func (s imageServer) inspect(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	img, err := s.getFor(r, "platform", vars["name"])
	if err != nil {
		return err
	}
	tags, digests := imageNames(img)
	c := img.Config
	out := imagetypes.InspectResponse{
		ID: img.ID, RepoTags: tags, RepoDigests: digests, Author: c.Author, Architecture: c.Architecture, Variant: c.Variant,
		Os: c.OS, Size: img.Size(), RootFS: imagetypes.RootFS{Type: "layers"},
	}
	if n := len(c.History); n > 0 {
		out.Comment = c.History[n-1].Comment
	}
	if created := img.Created(); !created.IsZero() {
		out.Created = created.Format(time.RFC3339Nano)
	}
	for _, d := range c.RootFS.DiffIDs {
		out.RootFS.Layers = append(out.RootFS.Layers, d.String())
	}
	parent, err := s.parent(img)
	if err != nil {
		return err
	}
	config, err := legacyConfig(c.Config)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, legacyImage{
		InspectResponse: out, Config: config, ContainerConfig: config, Parent: parent, Comment: out.Comment, Author: out.Author, VirtualSize: out.Size,
	})
}

// legacyImage has the fields that Docker always sent before API version 1.52: see
// legacyInspect.
type legacyImage struct {
	imagetypes.InspectResponse
	Config map[string]any
	// ContainerConfig is where docker-compose reads the image's volumes when it replaces a
	// container.
	ContainerConfig                        map[string]any
	Parent, Comment, DockerVersion, Author string
	VirtualSize                            int64
}

// legacyConfig returns an image's configuration with the fields that older clients
// expect even if they are empty.
func legacyConfig(c v1.Config) (map[string]any, error) {
	all := map[string]any{
		"AttachStderr": false, "AttachStdin": false, "AttachStdout": false, "Cmd": nil, "Domainname": "", "Entrypoint": nil, "Env": nil, "Hostname": "", "Image": "",
		"Labels": nil, "OnBuild": nil, "OpenStdin": false, "StdinOnce": false, "Tty": false, "User": "", "Volumes": nil, "WorkingDir": "",
	}
	b, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	return all, json.Unmarshal(b, &all)
}

// parent returns the ID of the image from which a committed one was created. It is
// empty if the node does not have that image.
func (s imageServer) parent(img *image.Image) (string, error) {
	if img.Base == "" && img.Config.Container == "" {
		return "", nil
	}
	images, err := s.images.List()
	if err != nil {
		return "", err
	}
	layers := img.Config.RootFS.DiffIDs
	for _, other := range images {
		// Earlier versions did not record the base.
		sameLayers := img.Base == "" && slices.Equal(other.Config.RootFS.DiffIDs, layers[:max(len(layers)-1, 0)])
		if other.Manifest == img.Base || sameLayers {
			return other.ID, nil
		}
	}
	return "", nil
}

func (s imageServer) history(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	img, err := s.getFor(r, "platform", vars["name"])
	if err != nil {
		return err
	}
	list := []imagetypes.HistoryResponseItem{}
	layer := len(img.Layers)
	for _, h := range slices.Backward(img.Config.History) {
		item := imagetypes.HistoryResponseItem{ID: "<missing>", Created: h.Created.Unix(), CreatedBy: h.CreatedBy, Comment: h.Comment}
		if len(list) == 0 {
			item.ID = img.ID
			item.Tags, _ = imageNames(img)
		}
		if !h.EmptyLayer && layer > 0 {
			layer--
			item.Size = img.Layers[layer].Size
		}
		list = append(list, item)
	}
	return httputils.WriteJSON(w, http.StatusOK, list)
}

func (s imageServer) load(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	wanted, err := queryPlatforms(r, "platform")
	if err != nil {
		return err
	}
	names, err := s.images.Load(ctx, r.Body, wanted...)
	out := newProgressWriter(w)
	if err != nil {
		out.failed(err) // clients look for it there
		return nil
	}
	for _, n := range names {
		s.publishNamed(events.ActionLoad, n)
		what := "Loaded image: "
		if strings.HasPrefix(n, "sha256:") {
			what = "Loaded image ID: "
		}
		out.write(jsonstream.Message{Stream: what + n + "\n"})
	}
	return nil
}

func (s imageServer) save(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	names := r.Form["names"]
	if n := vars["name"]; n != "" {
		names = []string{n}
	}
	names = s.savedNames(names)
	for _, n := range names { // before the response has begun
		if _, err := s.getFor(r, "platform", n); err != nil {
			return err
		}
	}
	if err := sendFiles(w, "application/x-tar", func(w io.Writer) error { return s.images.Save(ctx, w, names) }); err != nil {
		return err
	}
	for _, n := range names {
		s.publishNamed(events.ActionSave, n)
	}
	return nil
}

// savedNames replaces names without a tag by all tags of these repositories.
func (s imageServer) savedNames(names []string) (all []string) {
	for _, name := range names {
		tags := []string{name}
		if named, err := reference.ParseNormalizedNamed(name); err == nil && reference.IsNameOnly(named) {
			if known, err := s.namesOf(named.Name()); err == nil {
				tags = known
			}
		}
		all = append(all, tags...)
	}
	return all
}

func (s imageServer) tag(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	name := taggedName(r.Form.Get("repo"), r.Form.Get("tag"))
	n, err := parseNewName(name)
	if err != nil {
		return err
	}
	if err := s.images.Tag(vars["name"], name); err != nil {
		return imageError(err)
	}
	s.publishNamed(events.ActionTag, n.String())
	w.WriteHeader(http.StatusCreated)
	return nil
}

// parseNewName parses a name that an image is to get. It must not look like an image's ID.
func parseNewName(name string) (image.Name, error) {
	n, err := image.ParseName(name)
	if err != nil {
		return n, invalid("%v", err)
	}
	if image.Familiar(n.Repository) == "sha256" {
		return n, invalid("refusing to create an ambiguous tag using digest algorithm as name: %s looks like an image ID; choose another name", name)
	}
	return n, nil
}

func (s imageServer) remove(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	img, err := s.getFor(r, "platforms", vars["name"])
	if err != nil {
		return err
	}
	removed, err := s.images.Remove(vars["name"], httputils.BoolValue(r, "force"))
	if err != nil {
		return imageError(err)
	}
	s.publishRemoved(img.ID, removed)
	return httputils.WriteJSON(w, http.StatusOK, deleteResponses(removed))
}

// publishNamed publishes an event of the image that a name refers to.
func (s imageServer) publishNamed(action events.Action, name string) {
	img, err := s.images.Get(name)
	if err != nil {
		return // it was removed meanwhile
	}
	shown := img.ID
	if action == events.ActionTag {
		shown = image.Familiar(name)
	}
	s.publish(action, img.ID, shown, img)
}

// publishRemoved publishes that names of an image, and perhaps the image, were removed.
func (s imageServer) publishRemoved(id string, removed []image.Removed) {
	for _, r := range removed {
		action := events.ActionUnTag
		if r.Deleted != "" {
			action = events.ActionDelete
		}
		s.publish(action, id, id, nil)
	}
}

func deleteResponses(removed []image.Removed) []imagetypes.DeleteResponse {
	list := make([]imagetypes.DeleteResponse, 0, len(removed))
	for _, r := range removed {
		list = append(list, imagetypes.DeleteResponse{Untagged: r.Untagged, Deleted: r.Deleted})
	}
	return list
}

// prune removes unused images: those without a tag, or with dangling=false all of them.
func (s imageServer) prune(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	f, err := s.filter(r, "dangling", "label", "label!", "until")
	if err != nil {
		return err
	}
	if all := f.dangling != nil && !*f.dangling; all {
		f.dangling = nil
	} else {
		f.dangling = new(true)
	}
	removed, freed, err := s.images.Prune(f.match)
	if err != nil {
		return err
	}
	publishPrune(s.events, events.ImageEventType, uint64(max(freed, 0)))
	return httputils.WriteJSON(w, http.StatusOK, imagetypes.PruneReport{ImagesDeleted: deleteResponses(removed), SpaceReclaimed: uint64(max(freed, 0))})
}

func (s imageServer) search(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	return httputils.WriteJSON(w, http.StatusOK, []registry.SearchResult{})
}

// A progressWriter sends Docker's stream of JSON messages. It can be used by several
// goroutines.
type progressWriter struct {
	mu    sync.Mutex
	w     http.ResponseWriter
	begun bool
}

func newProgressWriter(w http.ResponseWriter) *progressWriter { return &progressWriter{w: w} }

func (p *progressWriter) write(m any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.begun {
		p.begun = true
		p.w.Header().Set("Content-Type", "application/json")
	}
	_ = json.NewEncoder(p.w).Encode(m) // if the client has disconnected, its context ends the work
	if f, ok := p.w.(http.Flusher); ok {
		f.Flush()
	}
}

func (p *progressWriter) progress(step image.Progress) {
	m := jsonstream.Message{ID: step.ID, Status: step.Status}
	if step.Total > 0 {
		m.Progress = &jsonstream.Progress{Current: step.Current, Total: step.Total}
	}
	p.write(m)
}

// fail reports err in the stream, or returns it if nothing was sent yet.
func (p *progressWriter) fail(err error) error {
	p.mu.Lock()
	begun := p.begun
	p.mu.Unlock()
	if !begun {
		return err
	}
	p.failed(err)
	return nil
}

// failed reports err in the stream.
func (p *progressWriter) failed(err error) {
	p.write(struct {
		jsonstream.Message
		Text string `json:"error"` // for older clients
	}{jsonstream.Message{Error: &jsonstream.Error{Message: err.Error()}}, err.Error()})
}
