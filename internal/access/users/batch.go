package users

import (
	"cmp"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// ImportMode determines what a Batch does with each of its users.
type ImportMode string

// The import modes.
const (
	ImportCreate ImportMode = "create" // the user must not exist
	ImportUpdate ImportMode = "update" // the user must exist
	ImportUpsert ImportMode = "upsert"
	ImportRemove ImportMode = "remove" // the user must exist
)

// ImportOptions configure ReadBatch.
type ImportOptions struct {
	Mode     ImportMode
	Generate bool // generate a password for each row without one
	FastHash bool // the given passwords are random, so HashSecret is enough
	// HexHash is the algorithm of hexadecimal hashes, such as sha256:suffix or pbkdf2-sha256:4096.
	HexHash string
}

// Columns returns the names of the CSV columns that describe a user completely.
func Columns() []string {
	return []string{"username", "password_hash", "groups", "superuser", "tenant"}
}

// Batch is a change to many users that succeeds or fails as a whole.
type Batch struct {
	Mode    ImportMode
	Columns []string // a subset of Columns; an existing user keeps its other fields
	Rows    []BatchRow
	// OldPassword applies to each existing user. The zero value is like KeepConnections.
	OldPassword OldPassword
}

// BatchRow is one user of a Batch. With an empty Hash, an existing user keeps its password.
type BatchRow struct {
	User
	Line      int    // in the CSV input; 0 if there is none
	Generated string // the password, if it was generated
}

// BatchError lists up to 20 invalid rows of a batch, one per line.
type BatchError []string

const maxBatchErrors = 20

func (e BatchError) Error() string { return strings.Join(e, "\n") + "; no changes were made" }

func (e *BatchError) add(line int, err error) {
	if err != nil && line > 0 {
		*e = append(*e, errlist.Shorten(fmt.Sprintf("line %d: %v", line, err)))
	} else if err != nil {
		*e = append(*e, errlist.Shorten(err.Error()))
	}
}

// ReadBatch reads users as CSV (RFC 4180), and hashes their passwords as it goes. The separator is
// a comma, a semicolon or a tab. The first row names the columns, in any letter case: username, and
// any of password, salt and Columns. It returns a BatchError for invalid input, and otherwise the
// error of r or ctx.
func ReadBatch(ctx context.Context, r io.Reader, o ImportOptions) (*Batch, error) {
	if !slices.Contains([]ImportMode{ImportCreate, ImportUpdate, ImportUpsert, ImportRemove}, o.Mode) {
		return nil, BatchError{fmt.Sprintf("invalid mode %q: must be create, update, upsert or remove", o.Mode)}
	}
	if o.HexHash != "" && !hexHashFormat.MatchString(o.HexHash) {
		return nil, BatchError{fmt.Sprintf("invalid hash algorithm %q: must be sha256 or sha512 followed by :prefix, :suffix or :disable, or have the form pbkdf2-sha256:ITERATIONS", o.HexHash)}
	}
	in, err := newSheetReader(r)
	if err != nil {
		return nil, err
	}
	b, lines := &Batch{Mode: o.Mode}, map[string]int{}
	var header []string
	var problems BatchError
	for len(problems) < maxBatchErrors && (header != nil || problems == nil) {
		fields, err := in.readRow()
		if syntax, ok := errors.AsType[*csv.ParseError](err); ok {
			problems.add(syntax.StartLine, fmt.Errorf("%w: %s", syntax.Err, separatorHint))
			continue
		} else {
			err = cmp.Or(context.Cause(ctx), err)
			if err == io.EOF {
				break
			} else if err != nil {
				return nil, err
			}
		}
		var row BatchRow
		row.Line, _ = in.FieldPos(0)
		if header == nil {
			header, err = checkHeader(fields)
		} else {
			err = row.parse(header, fields, o)
			if err == nil && lines[row.Name] > 0 {
				err = fmt.Errorf("user %s is already defined on line %d", row.Name, lines[row.Name])
			} else {
				b.Rows, lines[row.Name] = append(b.Rows, row), row.Line
			}
		}
		problems.add(row.Line, err)
	}
	if header == nil && problems == nil {
		problems.add(1, errors.New("the input is empty: expected a header such as username,password"))
	}
	if problems != nil {
		return nil, problems
	}
	b.Columns = slices.DeleteFunc(Columns(), func(c string) bool { return c != "password_hash" && !slices.Contains(header, c) })
	return b, nil
}

func (row *BatchRow) parse(header, fields []string, o ImportOptions) (err error) {
	const minRandomPassword = 20
	var password []byte
	var salt string
	if len(fields) != len(header) {
		return fmt.Errorf("%w: %s", csv.ErrFieldCount, separatorHint)
	}
	for i, value := range fields {
		if !utf8.ValidString(value) {
			return fmt.Errorf("column %d is not valid UTF-8: save the file as CSV UTF-8", i+1)
		}
		switch header[i] {
		case "":
			if value != "" {
				return fmt.Errorf("column %d has a value, but no name in the first row", i+1)
			}
		case "username":
			row.Name = value
		case "password":
			password = []byte(value)
		case "password_hash":
			row.Hash = ConvertFrameworkHash(value)
		case "salt":
			salt = value
		case "groups":
			for group := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == ',' }) {
				row.Groups = append(row.Groups, strings.TrimSpace(group))
			}
		case "tenant":
			if value == "" {
				return errors.New("the tenant is empty: give its name, * for access to all tenants, or - to let the settings decide")
			} else if value != UnsetTenant {
				row.Tenant = value
			}
		case "superuser":
			if row.Superuser, err = strconv.ParseBool(cmp.Or(value, "false")); err != nil {
				return fmt.Errorf("invalid value %q for superuser: must be true or false", value)
			}
		}
	}
	switch err := checkName(row.Name); {
	case err != nil:
		return fmt.Errorf("invalid username %q: %w", row.Name, err)
	case o.Mode == ImportRemove:
	case len(password) == 0 && row.Hash == "" && o.Generate:
		row.Generated = GeneratePassword()
		row.Hash = HashSecret([]byte(row.Generated))
	case len(password) == 0 && hexToBase64(string(row.Hash)) != "":
		if o.HexHash == "" {
			return errors.New("the hash does not name its algorithm; name it as in millrace user import --hex-hash sha256:suffix")
		}
		row.Hash = ConvertHexHash(o.HexHash, salt, string(row.Hash))
	case len(password) == 0:
	case row.Hash != "":
		return errors.New("set only one of password and password_hash")
	case len(password) > math.MaxUint16:
		return fmt.Errorf("the password must not be longer than %d bytes", math.MaxUint16)
	case !o.FastHash:
		row.Hash = HashPassword(password)
	case len(password) < minRandomPassword:
		return fmt.Errorf("the fast hash requires a random password of at least %d characters", minRandomPassword)
	default:
		row.Hash = HashSecret(password)
	}
	return nil
}

// Apply makes the changes in f. It returns a BatchError if any of them is invalid, and f must then
// be discarded.
func (b *Batch) Apply(f *File) error {
	var problems BatchError
	for i := 0; i < len(b.Rows) && len(problems) < maxBatchErrors; i++ {
		problems.add(b.Rows[i].Line, b.applyRow(f, b.Rows[i].User))
	}
	if problems != nil {
		return problems
	}
	return nil
}

func (b *Batch) applyRow(f *File, u User) error {
	switch old := f.Find(u.Name); {
	case b.Mode == ImportRemove && f.Remove(u.Name):
		return nil
	case old == nil && (b.Mode == ImportRemove || b.Mode == ImportUpdate):
		return fmt.Errorf("user %s not found", u.Name)
	case old == nil && u.Hash == "":
		return fmt.Errorf("the new user %s needs a password, a password_hash or the option generate", u.Name)
	case old != nil && b.Mode == ImportCreate:
		return fmt.Errorf("user %s already exists; run millrace user passwd %[1]s to change the password, or import with the mode upsert", u.Name)
	case old != nil:
		if err := u.InheritPassword(old, b.OldPassword); err != nil {
			return err
		}
		if !slices.Contains(b.Columns, "groups") {
			u.Groups = old.Groups
		}
		if !slices.Contains(b.Columns, "superuser") {
			u.Superuser = old.Superuser
		}
		if !slices.Contains(b.Columns, "tenant") {
			u.Tenant = old.Tenant
		}
	}
	return f.Set(&u)
}

// WriteCSV writes the batch for ReadBatch, with hashes in place of passwords. Each row keeps
// its line number.
func (b *Batch) WriteCSV(w io.Writer) error {
	out, line := csv.NewWriter(w), 1
	_ = out.Write(b.Columns) // the writer keeps its first error
	for i := range b.Rows {
		for line++; line < b.Rows[i].Line; line++ {
			_ = out.Write(nil)
		}
		_ = out.Write(b.Rows[i].fields(b.Columns))
	}
	out.Flush()
	return out.Error()
}

// Export writes users as CSV with the columns Columns.
func Export(w io.Writer, users iter.Seq[*User]) error {
	out, columns := csv.NewWriter(w), Columns()
	_ = out.Write(columns) // the writer keeps its first error
	for u := range users {
		if out.Write(u.fields(columns)) != nil {
			break
		}
	}
	out.Flush()
	return out.Error()
}

func (u *User) fields(columns []string) []string {
	values := [...]string{u.Name, string(u.Hash), strings.Join(u.Groups, ","), strconv.FormatBool(u.Superuser), cmp.Or(u.Tenant, UnsetTenant)}
	fields := make([]string, len(columns))
	for i, name := range columns {
		fields[i] = values[slices.Index(Columns(), name)]
	}
	return fields
}
