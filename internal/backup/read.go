package backup

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// RestoreTarget receives the files of an archive while it is read.
type RestoreTarget interface {
	// Begin is told what comes, before anything else; an error ends the reading.
	Begin(m *Manifest) error
	// Create gives where a file goes. Close is called when it has all its bytes, and must succeed.
	Create(f ManifestEntry) (io.WriteCloser, error)
}

// Read reads an archive to its end and gives its files to a target. Only if the error is nil, what
// the target got is what was written. Errors: ErrDamaged, ErrFormat, those of the target and of r.
func Read(r io.Reader, to RestoreTarget) (*Manifest, error) {
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderLowmem(true))
	if err != nil {
		return nil, damaged(err)
	}
	defer z.Close()
	a := archiveReader{tar: tar.NewReader(z)}
	m, err := a.manifest()
	if err != nil {
		return nil, err
	}
	if err := to.Begin(m); err != nil {
		return nil, err
	}
	for _, f := range m.Files {
		if err := a.file(f, to); err != nil {
			return nil, err
		}
	}
	want := bytes.Clone(a.sums.Bytes())
	sums, err := a.small(sumsName)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(sums, want) {
		return nil, fmt.Errorf("%w: a checksum differs", ErrDamaged)
	}
	if _, err := a.tar.Next(); err != io.EOF {
		return nil, errMore
	}
	// Only at its end, zstd compares its own checksum.
	if n, err := z.Read(make([]byte, 1)); n > 0 || err != io.EOF {
		return nil, errMore
	}
	return m, nil
}

var errMore = fmt.Errorf("%w: its end is not where it should be", ErrDamaged)

// damaged makes what the readers of tar and zstd say an ErrDamaged.
func damaged(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it is cut short", ErrDamaged)
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

type archiveReader struct {
	tar  *tar.Reader
	sums bytes.Buffer
}

func (a *archiveReader) manifest() (*Manifest, error) {
	b, err := a.small(manifestName)
	if errors.Is(err, zstd.ErrMagicMismatch) || errors.Is(err, tar.ErrHeader) || errors.Is(err, errOther) {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	if err != nil {
		return nil, err
	}
	m := &Manifest{}
	if err := json.Unmarshal(b, m); err != nil {
		return nil, damaged(err)
	}
	return m, m.check()
}

// errOther: another file stands where one was expected.
var errOther = errors.New("another file is in its place")

// next goes to the next file, which must be a plain one of this name.
func (a *archiveReader) next(name string) (size int64, err error) {
	h, err := a.tar.Next()
	if err != nil {
		return 0, fmt.Errorf("%s: %w", name, damaged(err))
	}
	if h.Name != name || h.Typeflag != tar.TypeReg {
		return 0, fmt.Errorf("%s: %w: %q of type %q", name, damaged(errOther), h.Name, h.Typeflag)
	}
	return h.Size, nil
}

// small reads a file that is held in memory.
func (a *archiveReader) small(name string) ([]byte, error) {
	size, err := a.next(name)
	if err != nil {
		return nil, err
	}
	if size > maxManifest {
		return nil, fmt.Errorf("%w: %s has %d bytes", ErrDamaged, name, size)
	}
	var b bytes.Buffer
	err = a.copy(&b, name, size)
	return b.Bytes(), err
}

func (a *archiveReader) file(f ManifestEntry, to RestoreTarget) error {
	size, err := a.next(f.Name)
	if err != nil {
		return err
	}
	if size != f.Size {
		return fmt.Errorf("%w: %s has %d bytes in place of %d", ErrDamaged, f.Name, size, f.Size)
	}
	w, err := to.Create(f)
	if err != nil {
		return err
	}
	return errors.Join(a.copy(w, f.Name, size), w.Close())
}

// copy copies the present file, and notes its checksum.
func (a *archiveReader) copy(w io.Writer, name string, size int64) error {
	sum := sha256.New()
	out := &errorTrackingWriter{w: w}
	n, err := io.CopyBuffer(io.MultiWriter(out, sum), plainReader{a.tar}, make([]byte, copySize))
	switch {
	case out.err != nil:
		return fmt.Errorf("%s: %w", name, out.err)
	case err != nil:
		return fmt.Errorf("%s: %w", name, damaged(err))
	case n != size:
		return fmt.Errorf("%s: %w", name, damaged(io.ErrUnexpectedEOF))
	}
	fmt.Fprintf(&a.sums, "%x  %s\n", sum.Sum(nil), name)
	return nil
}

// errorTrackingWriter remembers the error of a writer, so that it is not mistaken for damage of the
// archive.
type errorTrackingWriter struct {
	w   io.Writer
	err error
}

func (f *errorTrackingWriter) Write(b []byte) (int, error) {
	n, err := f.w.Write(b)
	f.err = err
	return n, err
}

// plainReader hides other methods, so that a copy goes through its buffer.
type plainReader struct{ io.Reader }
