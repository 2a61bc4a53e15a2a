package images

// Dir returns the directory that has a subdirectory for each volume.
func (v Volumes) Dir() string { return v.dir }

// Named returns the sorted names of the volumes that are not anonymous.
func (v Volumes) Named() (names []string, err error) {
	list, err := v.list()
	for i := range list {
		if _, anonymous := list[i].Labels[anonymousLabel]; !anonymous {
			names = append(names, list[i].Name)
		}
	}
	return names, err
}

// anonymousLabel is Docker's label for a volume whose name the engine has chosen.
const anonymousLabel = "com.docker.volume.anonymous"
