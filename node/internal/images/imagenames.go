package images

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/config"
)

// officialImages is the repository of images whose names have only one part. A program
// of the machine can have the same name.
const officialImages = "docker.io/library/"

// managerUnit is the organizational unit in a manager's certificate.
const managerUnit = "swarm-manager"

// A namedImage is an image name whose meaning is being resolved.
type namedImage struct {
	image.Name
	program string // of this node with that name; empty: none
	auth    image.PullOptions
	workers []image.Known // that have an image of this name
}

func (n *namedImage) pinned(digest string) string {
	return image.Familiar(n.String()) + "@" + digest
}

// PinImage decides what a service's image name means, so that all nodes run the same.
// It looks for an image of this node, of another manager, of the registry, and then for a
// program, in this order. Only the registry's answer that it lacks the image leads to a program, and a name with a
// version never does: a program has the user's files. It pins images by their digest and records programs as host/NAME.
// The notice tells the user if the choice may be a surprise.
func (im *Images) PinImage(ctx context.Context, req spec.ImageRequest) (pinned, notice string, err error) {
	name, err := image.ParseName(req.Image)
	if err != nil || name.Digest != "" || isProgram(name) {
		return req.Image, "", nil
	}
	n := namedImage{Name: name, program: programOf(name)}
	if n.auth.Auth, err = apiserver.RegistryAuth(req.EncodedRegistryAuth); err != nil {
		return "", "", err
	}
	if digest := im.ofManagers(ctx, &n); digest != "" {
		return n.pinned(digest), "", nil
	}
	current, _ := image.ParseName(req.Current)
	wasProgram := req.Current != "" && isPlain(name) && n.program != "" && image.Familiar(current.Repository) == model.ImageHost+"/"+n.program
	prefersProgram := im.programsFirst || wasProgram
	if n.program != "" && prefersProgram {
		return model.ImageHost + "/" + n.program, "", nil
	}
	remote, registryErr := ofRegistry(ctx, &n, im.Resolve)
	if registryErr == nil {
		if n.program != "" {
			notice = fmt.Sprintf("%s is a container image of %s. For the program %s of this machine write %s/%s, or start the managers with \"ovnd up --images=%s\".",
				image.Familiar(n.String()), registryName(n.Repository), n.program, model.ImageHost, n.program, config.ProgramsFirst)
		}
		return n.pinned(remote.Digest), notice, nil
	}
	im.log.Info("no node and no registry has the image", "image", req.Image, "error", registryErr)
	notFound := spec.ErrNoImage
	switch {
	case current.Digest != "" && current.String() == n.String():
		return req.Current, "", nil // it is the registry that cannot be reached now
	case !image.IsAbsent(registryErr), !isPlain(name):
		notFound = spec.ErrOnlyImage
	case n.program != "":
		return model.ImageHost + "/" + n.program, fmt.Sprintf("%s: no such image here, and %s. The service runs the program %s of its nodes: %s/%s.",
			image.Familiar(n.String()), registryReason(n.Repository, registryErr), n.program, model.ImageHost, n.program), nil
	case im.mayBeProgram(ctx, name, req):
		return req.Image, fmt.Sprintf("%s: no such image here, and %s. Only nodes with a program of that name can run the service. %s",
			image.Familiar(n.String()), registryReason(n.Repository, registryErr), howToGet(n.String())), nil
	}
	return "", "", fmt.Errorf("%w: %s: no manager has it, and %s. %s", notFound,
		image.Familiar(n.String()), registryReason(n.Repository, registryErr), n.remedy())
}

// mayBeProgram reports whether a plain name that this node does not know may be a program of
// another one.
func (im *Images) mayBeProgram(ctx context.Context, n image.Name, req spec.ImageRequest) bool {
	return req.AllowUnknown || im.countLacking(ctx, strings.TrimPrefix(n.Repository, officialImages)) < req.OtherNodes
}

// remedy tells users how to create the service.
func (n *namedImage) remedy() string {
	switch {
	case len(n.workers) > 0:
		return fmt.Sprintf("Worker %s has an image of that name. To use it: %s", nodeOf(&n.workers[0]), n.pinned(n.workers[0].Digest))
	case n.program != "":
		return fmt.Sprintf("For the program of this machine write %s/%s. %s", model.ImageHost, n.program, howToGet(n.String()))
	}
	if program, plain := strings.CutPrefix(n.Repository, officialImages); plain {
		return fmt.Sprintf("This manager has no program %q either: for one of other nodes write %s/%s. %s", program, model.ImageHost, program, howToGet(n.String()))
	}
	return howToGet(n.String())
}

// ofManagers returns the digest under which this node or another manager has the image.
// It stores the answers of workers in n.workers. These are only for the user's information: a
// worker must not decide what a name means.
func (im *Images) ofManagers(ctx context.Context, n *namedImage) (digest string) {
	if img, err := im.Get(n.String()); err == nil {
		return img.Digest()
	}
	for _, known := range image.AskPeers(ctx, n.String(), im.peers()) {
		if !isManager(&known) {
			n.workers = append(n.workers, known)
		} else {
			digest = cmp.Or(digest, known.Digest)
		}
	}
	return digest
}

func isManager(known *image.Known) bool {
	return slices.Contains(subjectOf(known).OrganizationalUnit, managerUnit)
}

// nodeOf returns the ID of the node that has answered.
func nodeOf(known *image.Known) string { return subjectOf(known).CommonName }

func subjectOf(known *image.Known) (none pkix.Name) {
	if cs := known.Response.TLS; cs != nil && len(cs.PeerCertificates) > 0 {
		return cs.PeerCertificates[0].Subject
	}
	return none
}

// ofRegistry asks the image's registry, within resolveTimeout.
func ofRegistry(ctx context.Context, n *namedImage, resolve func(context.Context, string, image.PullOptions) (image.Resolved, error)) (image.Resolved, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	return resolve(ctx, n.String(), n.auth)
}

// Digest implements apiserver.ImageBackend. Clients pin an image with it before they create a
// service. A name that may mean a program has no digest, so that PinImage decides and tells
// the user.
func (im *Images) Digest(ctx context.Context, name, encodedAuth string) (digest string, platforms []ocispec.Platform, err error) {
	parsed, err := image.ParseName(name)
	if err != nil {
		return "", nil, err
	}
	if isProgram(parsed) {
		return "", nil, nil
	}
	if img, err := im.Get(name); err == nil {
		return img.Digest(), im.Platforms(img), nil
	}
	n := namedImage{Name: parsed, program: programOf(parsed)}
	if n.program != "" && im.programsFirst {
		return "", nil, nil
	}
	if n.auth.Auth, err = apiserver.RegistryAuth(encodedAuth); err != nil {
		return "", nil, err
	}
	if n.program == "" {
		digest = im.ofManagers(ctx, &n)
		if digest != "" {
			return digest, nil, nil
		}
	}
	n.auth.Platforms = true
	resolve := im.Resolve
	if n.program != "" {
		resolve = im.ResolveSoon // only the platforms are of use
	}
	remote, err := ofRegistry(ctx, &n, resolve)
	if n.program != "" {
		remote.Digest = ""
	}
	return remote.Digest, remote.Platforms, err
}

// isProgram reports whether a name always means a program.
func isProgram(n image.Name) bool { return model.IsBuiltInImage(image.Familiar(n.Repository)) }

// isPlain reports whether a name may be that of a program: it has neither a path nor a version.
func isPlain(n image.Name) bool {
	return strings.HasPrefix(n.Repository, officialImages) && n.Tag == "latest"
}

// CheckProgram refuses to run a program in place of an image that a manager has not pinned. Docker's managers leave
// the digest out if the registry does not answer.
func (im *Images) CheckProgram(name string) error {
	n, err := image.ParseName(name)
	if err != nil || n.Digest != "" || isProgram(n) || isPlain(n) || im.programsFirst {
		return nil //nolint:nilerr // a path is no image's name
	}
	return fmt.Errorf("image %s has no digest, because its manager has not found it: update the service when the registry answers. For a program of the nodes write %s/%s",
		name, model.ImageHost, path.Base(n.Repository))
}

// programOf returns the program of this node that an image name may mean, or "". A name
// with a path, such as traefik/whoami, never means a program.
func programOf(n image.Name) string {
	name, official := strings.CutPrefix(n.Repository, officialImages)
	if !official || !OnPath(name) {
		return ""
	}
	return name
}

// registryName returns the name that users know for an image's registry.
func registryName(repository string) string {
	registry, _, _ := strings.Cut(repository, "/")
	if registry == "docker.io" {
		return "Docker Hub"
	}
	return registry
}

// registryReason returns the reason why a registry did not provide an image.
func registryReason(repository string, err error) string {
	if wrong, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Sprintf("the certificate of %s is not trusted (%v)", registryName(repository), wrong.Err)
	}
	if errors.Is(err, image.ErrUnreachable) || errors.Is(err, context.DeadlineExceeded) {
		return registryName(repository) + " cannot be reached"
	}
	return strings.ReplaceAll(err.Error(), "\n", "; ")
}

// howToGet tells users how to bring an image into the swarm.
func howToGet(name string) string {
	name = image.Familiar(name)
	return fmt.Sprintf(`For the image: "ovnd image pull %s" or "ovnd image load", then create the service again.`, name)
}
