package apiserver

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/distribution/reference"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/jsonstream"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/image"
)

// create pulls an image, or imports one.
func (s imageServer) create(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	platform, err := newImagePlatform(r.Form.Get("platform"))
	if err != nil {
		return err
	}
	if r.Form.Get("fromImage") == "" {
		return s.importFiles(ctx, w, r, platform)
	}
	name := taggedName(strings.TrimSuffix(r.Form.Get("fromImage"), ":"), r.Form.Get("tag"))
	named, err := reference.ParseNormalizedNamed(name)
	if err != nil {
		return invalid("%v", err)
	}
	auth := requestAuth(r)
	out := newProgressWriter(w)
	o := image.PullOptions{Auth: auth, Architecture: platform.Architecture, Variant: platform.Variant, Progress: out.progress}
	names := []string{name}
	if reference.IsNameOnly(named) { // as with --all-tags
		tags, err := s.images.Tags(ctx, name, o)
		if err != nil {
			return pullError(err)
		}
		names = names[:0]
		for _, tag := range tags {
			names = append(names, taggedName(name, tag))
		}
	}
	for _, name := range names {
		before, _ := s.images.Get(name) // nil if the node lacks it
		img, err := s.images.Pull(ctx, name, o)
		if err != nil {
			return out.fail(pullError(err))
		}
		name = image.Familiar(name)
		s.publish(events.ActionPull, name, reference.FamiliarName(named), img)
		if err := checkRunsOn(platform, name, img); err != nil { // an image without an index offers no choice
			return out.fail(err)
		}
		status := "Status: Downloaded newer image for "
		if before != nil && before.Manifest == img.Manifest {
			status = "Status: Image is up to date for "
		}
		out.write(jsonstream.Message{Status: status + name})
	}
	return nil
}

// pullError returns the error with the class that selects Docker's HTTP status. A registry
// that does not answer may have the image.
func pullError(err error) error {
	if image.IsUnanswered(err) || image.IsTemporary(err) {
		return cerrdefs.ErrUnknown.WithMessage(err.Error())
	}
	return cerrdefs.ErrNotFound.WithMessage(err.Error())
}

// taggedName joins a repository with a tag or a digest.
func taggedName(repository, tag string) string {
	switch {
	case repository == "" || tag == "":
		return repository
	case strings.HasPrefix(tag, "sha256:"):
		return repository + "@" + tag
	}
	return repository + ":" + tag
}

// importFiles makes an image of an archive of files, which comes with the request or from a
// web server.
func (s imageServer) importFiles(ctx context.Context, w http.ResponseWriter, r *http.Request, platform ocispec.Platform) error {
	from, files := r.Form.Get("fromSrc"), r.Body
	if from == "" {
		return invalid("fromImage or fromSrc is required")
	}
	req := ImportImage{
		Name: taggedName(r.Form.Get("repo"), r.Form.Get("tag")), Comment: r.Form.Get("message"), Changes: r.Form["changes"],
		Architecture: platform.Architecture, Variant: platform.Variant,
	}
	if req.Comment == "" {
		req.Comment = "Imported from " + from
	}
	if req.Name != "" {
		if _, err := parseNewName(req.Name); err != nil {
			return err
		}
	}
	out := newProgressWriter(w)
	if from != "-" {
		var err error
		if files, err = download(ctx, from); err != nil {
			return err
		}
		defer files.Close() //nolint:errcheck // only read
		out.write(jsonstream.Message{Status: "Downloading from " + from})
	}
	img, err := s.images.Import(ctx, files, req)
	if err != nil {
		return out.fail(imageError(err))
	}
	if req.Name != "" {
		s.publishNamed(events.ActionTag, req.Name)
	}
	s.publish(events.ActionImport, img.ID, img.ID, img)
	out.write(jsonstream.Message{Status: img.ID})
	return nil
}

// download returns what a web server has at an address.
func download(ctx context.Context, from string) (io.ReadCloser, error) {
	if !strings.Contains(from, "://") {
		from = "http://" + from
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, from, nil)
	if err != nil {
		return nil, invalid("invalid source %q: want - or a URL", from)
	}
	resp, err := (&http.Client{Transport: envproxy.NewTransport()}).Do(req)
	if err != nil {
		return nil, invalid("%v", err)
	}
	if resp.StatusCode != http.StatusOK {
		_ = resp.Body.Close() // not read
		return nil, invalid("download %s: %s", from, resp.Status)
	}
	return resp.Body, nil
}

// login checks credentials for `docker login`. The client keeps them, and sends them with
// each pull.
func (s imageServer) login(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var c registry.AuthConfig
	if err := httputils.ReadJSON(r, &c); err != nil {
		return err
	}
	if c.Username == "" && c.IdentityToken == "" && c.RegistryToken == "" {
		return invalid("a user name for the registry is missing")
	}
	err := s.images.Login(ctx, c.ServerAddress, authn.AuthConfig{
		Username: c.Username, Password: c.Password, IdentityToken: c.IdentityToken, RegistryToken: c.RegistryToken,
	})
	switch {
	case image.IsUnauthorized(err):
		return cerrdefs.ErrUnauthenticated.WithMessage("login to " + c.ServerAddress + " failed: unauthorized: wrong user name or password")
	case err != nil:
		return cerrdefs.ErrUnavailable.WithMessage("login to " + c.ServerAddress + " failed: " + err.Error())
	}
	return httputils.WriteJSON(w, http.StatusOK, registry.AuthResponse{Status: "Login Succeeded"})
}

// push uploads an image; without a tag, as with --all-tags, all of its repository.
func (s imageServer) push(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	auth := requestAuth(r)
	name := taggedName(vars["name"], r.Form.Get("tag"))
	named, err := reference.ParseNormalizedNamed(name)
	if err != nil {
		return invalid("%v", err)
	}
	names := []string{name}
	if reference.IsNameOnly(named) {
		if names, err = s.namesOf(named.Name()); err != nil {
			return err
		}
	}
	if r.Form.Get("platform") != "" && versions.GreaterThanOrEqualTo(httputils.VersionFromContext(ctx), "1.46") { // earlier clients send it without a meaning
		for _, name := range names {
			if _, err := s.getFor(r, "platform", name); err != nil {
				return err
			}
		}
	}
	out := newProgressWriter(w)
	out.write(jsonstream.Message{Status: "The push refers to repository [" + named.Name() + "]"})
	for _, name := range names {
		done, err := s.images.Push(ctx, name, image.PushOptions{Auth: auth, Progress: out.progress})
		if err != nil {
			return out.fail(imageError(err))
		}
		s.publish(events.ActionPush, image.Familiar(name), reference.FamiliarName(named), nil)
		out.write(jsonstream.Message{Status: fmt.Sprintf("%s: digest: %s size: %d", done.Tag, done.Digest, done.Size)})
		aux, err := json.Marshal(done)
		if err != nil {
			return err
		}
		out.write(jsonstream.Message{Aux: (*json.RawMessage)(&aux)})
	}
	return nil
}

// namesOf returns the names with a tag that a repository has on this node.
func (s imageServer) namesOf(repository string) (names []string, err error) {
	images, err := s.images.List()
	if err != nil {
		return nil, err
	}
	for _, img := range images {
		for _, full := range img.Names {
			if n, err := image.ParseName(full); err == nil && n.Repository == repository && n.Tag != "" {
				names = append(names, full)
			}
		}
	}
	if len(names) == 0 {
		return nil, cerrdefs.ErrNotFound.WithMessage("An image does not exist locally with the tag: " + image.Familiar(repository))
	}
	return names, nil
}

// digest returns the digest and the platforms of an image. The docker CLI asks for them
// before it creates a service, and pins the image to the digest. Without a digest it sends
// the image's name unchanged, and the node resolves the name.
func (s imageServer) digest(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	d, platforms, err := s.images.Digest(ctx, vars["name"], r.Header.Get(registry.AuthHeader))
	if err != nil { // an error would make the docker CLI print a warning about registries
		return httputils.WriteJSON(w, http.StatusOK, registry.DistributionInspect{})
	}
	out := registry.DistributionInspect{Platforms: platforms}
	if d != "" {
		out.Descriptor = ocispec.Descriptor{MediaType: ocispec.MediaTypeImageManifest, Digest: digest.Digest(d), Size: 1}
	}
	return httputils.WriteJSON(w, http.StatusOK, out)
}

// requestAuth returns the registry credentials of a request. Like Docker it ignores invalid
// ones.
func requestAuth(r *http.Request) *authn.AuthConfig {
	auth, _ := RegistryAuth(r.Header.Get(registry.AuthHeader))
	return auth
}

// RegistryAuth reads credentials as Docker's clients encode them, in the header
// X-Registry-Auth. It returns nil for an empty header.
func RegistryAuth(encoded string) (*authn.AuthConfig, error) {
	if encoded == "" {
		return nil, nil
	}
	b, err := base64.URLEncoding.DecodeString(encoded)
	if err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage("the registry's credentials are not base64url")
	}
	var c registry.AuthConfig
	if err := json.Unmarshal(b, &c); err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage("the registry's credentials are not JSON")
	}
	if c.Username == "" && c.IdentityToken == "" && c.RegistryToken == "" {
		return nil, nil
	}
	return &authn.AuthConfig{Username: c.Username, Password: c.Password, Auth: c.Auth, IdentityToken: c.IdentityToken, RegistryToken: c.RegistryToken}, nil
}
