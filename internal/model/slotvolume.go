package model

import (
	"fmt"
	"strconv"
	"strings"
)

// Further labels of a volume with [LabelSlotVolume], by which users find the data that an earlier image has left.
const (
	LabelSlotImage = "ovnd.slot.image" // as in the service's spec, with its digest
	LabelSlotPath  = "ovnd.slot.path"  // in the container
)

// slotDigestLen is the number of hexadecimal digits of the image's digest in the name of a slot's volume.
const slotDigestLen = 12

// SlotVolumePrefix begins the names of the volumes that a slot has while it runs an image: "SERVICE.SLOT_DIGEST_". The
// slot of a global service is 0.
func SlotVolumePrefix(service string, slot uint64, image string) string {
	return fmt.Sprintf("%s.%d_%s_", service, slot, shortDigest(image))
}

// SlotVolumePattern returns a pattern of [path.Match] for the volumes of all slots of a service that runs an image.
func SlotVolumePattern(service, image string) string {
	return fmt.Sprintf("%s.[0-9]*_%s_*", service, shortDigest(image))
}

// SlotName returns SERVICE.SLOT, which is also the value of [LabelSlotVolume].
func SlotName(service string, slot uint64) string {
	return service + "." + strconv.FormatUint(slot, 10)
}

// IsSlotVolumeName reports whether a name has the form of those of slots' volumes.
func IsSlotVolumeName(volume string) bool {
	_, rest, _ := strings.Cut(volume, ".")
	parts := strings.Split(rest, "_")
	return len(parts) >= 3 && len(parts[1]) == slotDigestLen && strings.Trim(parts[0], "0123456789") == ""
}

func shortDigest(image string) string {
	_, digest, _ := strings.Cut(image, "@")
	_, hex, _ := strings.Cut(digest, ":")
	return hex[:min(len(hex), slotDigestLen)]
}
