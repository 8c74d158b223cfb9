package backup

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"time"
)

// Format is the version of archives that are written; each from 1 on is read. The second one came
// with clusters. Those before the third say nothing of users and rules.
const Format = 3

var (
	// ErrDamaged: the archive is not what was written.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrFormat: it is of a version that this program does not know, or no backup at all.
	ErrFormat = errors.New("no backup that this program knows")
)

const (
	manifestName = "MANIFEST.json"
	sumsName     = "SHA256SUMS"
	// maxManifest bounds the manifest and the checksums, in bytes.
	maxManifest = 16 << 20
	// maxWindow bounds what is held in memory to decompress, in bytes.
	maxWindow = 64 << 20
)

// Manifest is the first file of an archive.
type Manifest struct {
	Format     int             `json:"format"`      // of the archive
	DataFormat int             `json:"data_format"` // of the folder that is in it
	Millrace   string          `json:"millrace"`    // version of the program that wrote it
	Node       string          `json:"node"`        // name of the node that it is of
	Time       time.Time       `json:"time"`        // the moment that it is of
	Files      []ManifestEntry `json:"files"`
	// Cluster is that of the node, whose logs have replicas elsewhere; none: it is alone. Lacks is
	// how many logs it keeps no copy of.
	Cluster string `json:"cluster,omitempty"`
	Lacks   int    `json:"lacks,omitempty"`
}

// ManifestEntry is one file of the folder.
type ManifestEntry struct {
	Name string `json:"name"` // with slashes, below the folder
	Size int64  `json:"size"` // in bytes
}

// Size is that of all files together, in bytes.
func (m *Manifest) Size() (n int64) {
	for _, f := range m.Files {
		n += f.Size
	}
	return n
}

// HasAccess tells whether users and rules are in the archive, if there were any.
func (m *Manifest) HasAccess() bool { return m.Format >= 3 }

// names are those that a file of a node's folder can have: nothing in it leads out of the folder,
// and nothing locks it.
var names = regexp.MustCompile(`^(?:FORMAT|CLOCK|(?:users|rules)(?:\.yaml|\.json)?|(?:log|state)/[A-Za-z0-9][A-Za-z0-9._-]{0,200})$`)

// check refuses what no node has written.
func (m *Manifest) check() error {
	if m.Format < 1 || m.Format > Format {
		return fmt.Errorf("%w: its version is %d, this program knows 1 to %d", ErrFormat, m.Format, Format)
	}
	seen := make(map[string]bool, len(m.Files))
	for _, f := range m.Files {
		if !names.MatchString(f.Name) || f.Name == "log/LOCK" || f.Name == "state/LOCK" || f.Size < 0 || seen[f.Name] {
			return fmt.Errorf("%w: it has a file %q of %d bytes", ErrDamaged, f.Name, f.Size)
		}
		seen[f.Name] = true
	}
	return nil
}

// SourceFile is a file to be put into an archive.
type SourceFile struct {
	ManifestEntry
	// Open gives its bytes, Size of them. It is called once, when its turn comes.
	Open func() (io.ReadCloser, error)
}
