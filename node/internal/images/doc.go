// Package images holds a node's images and volumes, and the files that its containers wrote.
// It decides what the image name of a service means, and shares images with the other nodes.
//
// If a service's IMAGE can also mean a program, the manager waits at most one second for an unreachable registry, and
// then skips that registry for a minute.
//
// If the registry answers with a rate limit or a server error, "service create" fails instead of choosing a program. If
// nothing matches a name, another node may have that program, so the command only warns, unless all nodes report that
// they lack it.
//
// A service records no platforms with --no-resolve-image, or if only another manager has the image.
package images
