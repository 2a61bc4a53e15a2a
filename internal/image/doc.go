// Package image stores container images. It pulls them from registries, loads them
// from `docker save` files, and unpacks each layer once for all containers. It
// needs neither root nor subordinate IDs.
//
//	store, err := image.Open(dir)
//	img, err := store.Pull(ctx, "redis:7", image.PullOptions{})
//	layers, err := store.Unpack(ctx, img)   // for an overlay mount, top first
//
// # On disk
//
//	blobs/sha256/HEX     manifests, configurations, and layers that cannot be written again
//	layers/HEX/          an unpacked layer, by its diff ID, for one user ID
//	layers-users/HEX/    the same with the owners that the image has
//	layers-copy/HEX/     the same for machines without overlay mounts: see [Kind]
//	recipes/KIND/HEX     what a layer's tar archive has besides the contents of its files
//	ingest/              incomplete downloads, which the next pull continues
//	build-cache/         the results of build steps: see package internal/image/buildcache
//	references.json      names, each with the digest of a manifest
//	reserve              disk space for writing references.json on a full disk
//
// A layer with a recipe needs no blob for its tar archive: the store writes that again
// for other nodes, [Store.Save] and [Store.Push]. The blob of a compressed layer stays
// if a manifest names it, because nodes check it by that digest. A store of [OpenCache] keeps all
// blobs, and has its layers and recipes in a second directory.
//
// A blob or layer gets its name when it is on the disk and its digest was verified.
// [Store.Check] and [Store.Save] report later damage; [Store.Load] and [Store.Pull] repair it.
// [Store.Remove] and [Store.Prune] remove blobs and layers that no reference needs, as soon as no
// operation is adding any.
//
// Only one process may use a store at a time, unless all use [OpenShared]. Its methods are safe for
// concurrent use. Concurrent pulls of the same blob share one download.
//
// # Registries
//
// A request passes redirectTransport, authTransport, schemeTransport and registryTransport, in this order. The last
// one decides which hosts are allowed and which errors are transient. A retrier repeats a step after these errors.
//
// # Recipes and damage
//
// A layer has no recipe if it contains the same path twice, a path through a symbolic link, or a sparse file. A layer
// from import or commit keeps its blob until a container has used it.
//
// When a container starts, the sizes and metadata of each layer's files are checked, at most once an hour. A damaged
// layer is unpacked again if its archive exists, or if only metadata is lost, as after a copy by tar or zip. A layer
// without a recipe is not checked, but it is unpacked again after a copy that drops extended attributes.
package image
