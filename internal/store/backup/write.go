package backup

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/klauspost/compress/zstd"
)

// Write writes an archive of the sources to w. It fills in m.Format and m.Files itself.
func Write(w io.Writer, m Manifest, sources []SourceFile) error {
	z, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true))
	if err != nil {
		return err
	}
	a := archiveWriter{tar: tar.NewWriter(z), time: m.Time}
	m.Format, m.Files = Format, make([]ManifestEntry, len(sources))
	for i := range sources {
		m.Files[i] = sources[i].ManifestEntry
	}
	if err := m.check(); err != nil {
		return errors.Join(err, z.Close())
	}
	head, err := json.MarshalIndent(&m, "", "  ")
	if err == nil {
		err = a.add(manifestName, int64(len(head)), bytes.NewReader(head))
	}
	for i := 0; i < len(sources) && err == nil; i++ {
		err = a.addSource(&sources[i])
	}
	if err == nil {
		sums := a.sums
		err = a.add(sumsName, int64(sums.Len()), bytes.NewReader(sums.Bytes()))
	}
	if err != nil {
		// Writing failed, but close the encoder anyway to free its memory. The partial output
		// cannot be mistaken for a valid archive, because it lacks SHA256SUMS.
		return errors.Join(err, z.Close())
	}
	return errors.Join(a.tar.Close(), z.Close())
}

type archiveWriter struct {
	tar  *tar.Writer
	time time.Time
	sums bytes.Buffer
}

func (a *archiveWriter) addSource(s *SourceFile) error {
	r, err := s.Open()
	if err != nil {
		return fmt.Errorf("%s: %w", s.Name, err)
	}
	err = a.add(s.Name, s.Size, r)
	return errors.Join(err, r.Close())
}

// add writes one file and records its checksum.
func (a *archiveWriter) add(name string, size int64, r io.Reader) error {
	h := tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: a.time, Format: tar.FormatPAX}
	if err := a.tar.WriteHeader(&h); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	sum := sha256.New()
	n, err := io.CopyBuffer(io.MultiWriter(a.tar, sum), io.LimitReader(r, size), make([]byte, copySize))
	if err == nil && n < size {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	fmt.Fprintf(&a.sums, "%x  %s\n", sum.Sum(nil), name)
	return nil
}

// copySize is the size of the copy buffer, in bytes.
const copySize = 256 << 10
