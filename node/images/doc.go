// Package images holds a node's images and volumes, and the files that its containers wrote.
// It decides what the image name of a service means, and shares images with the other nodes.
package images
