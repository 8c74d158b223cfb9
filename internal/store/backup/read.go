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
	// Begin is called with the manifest before any file is created. An error aborts the read.
	Begin(m *Manifest) error
	// Create returns the writer for a file. Read closes it after the last byte, and fails if Close
	// does.
	Create(f ManifestEntry) (io.WriteCloser, error)
}

// Read reads an entire archive and passes its files to the target. Checksums are verified at the
// end, so the files can be trusted only if Read returns no error. Errors include ErrDamaged,
// ErrFormat and errors from the target or r.
func Read(r io.Reader, to RestoreTarget) (*Manifest, error) {
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderLowmem(true))
	if err != nil {
		return nil, damaged(err)
	}
	defer z.Close()
	a := archiveReader{tar: tar.NewReader(z)}
	m, err := a.readManifest()
	if err != nil {
		return nil, err
	}
	if err := to.Begin(m); err != nil {
		return nil, err
	}
	for _, f := range m.Files {
		if err := a.extractFile(f, to); err != nil {
			return nil, err
		}
	}
	want := bytes.Clone(a.sums.Bytes())
	sums, err := a.readSmallFile(sumsName)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(sums, want) {
		return nil, fmt.Errorf("%w: checksum mismatch", ErrDamaged)
	}
	if _, err := a.tar.Next(); err != io.EOF {
		return nil, errBadEnd
	}
	// Read to EOF, because zstd verifies its own checksum only at the end of the stream.
	if n, err := z.Read(make([]byte, 1)); n > 0 || err != io.EOF {
		return nil, errBadEnd
	}
	return m, nil
}

var errBadEnd = fmt.Errorf("%w: the archive has unexpected or invalid data after the checksum file, which must be the last entry", ErrDamaged)

// damaged wraps an error from the tar or zstd reader in ErrDamaged.
func damaged(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: the archive is truncated", ErrDamaged)
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

type archiveReader struct {
	tar  *tar.Reader
	sums bytes.Buffer
}

func (a *archiveReader) readManifest() (*Manifest, error) {
	b, err := a.readSmallFile(manifestName)
	if errors.Is(err, zstd.ErrMagicMismatch) || errors.Is(err, tar.ErrHeader) || errors.Is(err, errUnexpectedEntry) {
		return nil, fmt.Errorf("%w: the file is not a Millrace backup, or its header is damaged; use a file that `millrace backup` created", ErrFormat)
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

// errUnexpectedEntry means that the next tar entry is not the expected file.
var errUnexpectedEntry = errors.New("unexpected archive entry")

// next advances to the next entry, which must be a regular file with the given name.
func (a *archiveReader) next(name string) (size int64, err error) {
	h, err := a.tar.Next()
	if err != nil {
		return 0, fmt.Errorf("%s: %w", name, damaged(err))
	}
	if h.Name != name || h.Typeflag != tar.TypeReg {
		return 0, fmt.Errorf("%s: %w: %q of type %q", name, damaged(errUnexpectedEntry), h.Name, h.Typeflag)
	}
	return h.Size, nil
}

// readSmallFile reads the next file into memory. The file may be at most maxManifest bytes long.
func (a *archiveReader) readSmallFile(name string) ([]byte, error) {
	size, err := a.next(name)
	if err != nil {
		return nil, err
	}
	if size > maxManifest {
		return nil, fmt.Errorf("%w: %s is too large (%d bytes)", ErrDamaged, name, size)
	}
	var b bytes.Buffer
	err = a.copy(&b, name, size)
	return b.Bytes(), err
}

func (a *archiveReader) extractFile(f ManifestEntry, to RestoreTarget) error {
	size, err := a.next(f.Name)
	if err != nil {
		return err
	}
	if size != f.Size {
		return fmt.Errorf("%w: %s has %d bytes, expected %d", ErrDamaged, f.Name, size, f.Size)
	}
	w, err := to.Create(f)
	if err != nil {
		return err
	}
	return errors.Join(a.copy(w, f.Name, size), w.Close())
}

// copy copies the current file to w and records its checksum.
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

// errorTrackingWriter records the error of the underlying writer, so that it is not mistaken for
// damage to the archive.
type errorTrackingWriter struct {
	w   io.Writer
	err error
}

func (w *errorTrackingWriter) Write(b []byte) (int, error) {
	n, err := w.w.Write(b)
	w.err = err
	return n, err
}

// plainReader hides every method except Read, so that io.CopyBuffer uses the supplied buffer.
type plainReader struct{ io.Reader }
