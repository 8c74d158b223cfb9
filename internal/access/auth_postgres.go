package access

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// postgresAuth authenticates clients against password hashes in PostgreSQL.
type postgresAuth struct {
	*database
	aut   *Authenticator
	ttl   time.Duration
	limit *fairshare.Semaphore // lets addresses take turns
}

// databaseUser is the result of the user query.
type databaseUser struct {
	users.User
	clientIDOverride string
	hasTenant        bool  // the result has the column
	badHash          error // why Hash is empty, as for an account that a web framework has locked
}

func (a *postgresAuth) method() Method { return ByPostgreSQL }

func (a *postgresAuth) semaphore() *fairshare.Semaphore { return a.limit }

func (a *postgresAuth) tryCached(p *ClientIdentity, password []byte) (v loginVerdict, known bool) {
	return pass, p.User == "" && password == nil // anonymous clients need no query
}

func (a *postgresAuth) authenticate(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	v, parameters := &templateValues{ClientIdentity: new(*p)}, a.users.parameters
	if a.superuser != nil {
		parameters = slices.Concat(parameters, a.superuser.parameters)
	}
	key := a.keyOf('u', parameters, v)
	read := func(ctx context.Context) (any, int, error) {
		u, err := a.readUser(ctx, v)
		return u, 2, err
	}
	found, err := a.ask(ctx, key, p.User, p.ShareKey(), a.ttl, read)
	if err == nil {
		// An invalidation uses the name in the row, which can differ from the client's.
		if u := found.value.(*databaseUser); u != nil && u.Name != "" && found.generation < a.cache.oldestValid(u.Name) {
			found, err = a.ask(ctx, key, u.Name, p.ShareKey(), a.ttl, read)
		}
	}
	if err != nil || found.value.(*databaseUser) == nil {
		return pass, err
	}
	u := found.value.(*databaseUser)
	if u.badHash != nil {
		return deny, &RefusalError{errBadCredentials, "access.postgresql.user_query: the user has no usable password hash: " + u.badHash.Error()}
	}
	if u.Hash != "" {
		a.aut.passwords.externalSample.Store(&u.Hash)
	}
	check := hashCheck{a.aut.passwords, &u.User}
	verdict, known := check.tryCached(p, password)
	if !known {
		verdict, err = a.aut.authenticateThrottled(ctx, check, p, password, PasswordAttempt{})
	}
	if verdict != allow {
		return verdict, err
	}
	if err := checkClientIDOverride(p, u.clientIDOverride); err != nil {
		return deny, err
	}
	if u.hasTenant && u.Tenant == "" {
		return deny, refuseTenant("the column tenant of the user's row is empty")
	}
	p.grantedTenant, p.login = u.Tenant, newExternalLogin(p.User, password, found)
	p.User = cmp.Or(u.Name, p.User)
	return allow, nil
}

// hashCheck is the loginMethod that verifies one user's hash within the CPU limits of passwordAuth.
type hashCheck struct {
	*passwordAuth
	user *users.User
}

func (c hashCheck) tryCached(p *ClientIdentity, password []byte) (loginVerdict, bool) {
	return c.cachedVerdict(c.user, p, password)
}

func (c hashCheck) authenticate(_ context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	return c.verify(c.user, p, password), nil
}

// readUser returns the first row of the user query, or nil if there is none.
func (d *database) readUser(ctx context.Context, v *templateValues) (*databaseUser, error) {
	rows, err := d.query(ctx, d.users, v)
	if err == errUnusableValue {
		return nil, nil
	} else if len(rows) == 0 {
		return nil, err
	}
	row, u := rows[0], new(databaseUser)
	u.Tenant, u.hasTenant = row["tenant"]
	u.clientIDOverride = row["clientid_override"]
	u.Groups, u.Superuser = parseGroupsClaim(splitArray(row["groups"]))
	u.Superuser = u.Superuser || isTrue(row["is_superuser"])
	u.Name = strings.TrimRight(row["username"], " ") // char(n) is padded
	u.Hash, err = d.hashOf(row)
	if err == errNoHashColumn {
		return nil, err
	} else if err != nil {
		return &databaseUser{User: users.User{Name: u.Name}, badHash: err}, nil
	}
	if d.superuser != nil {
		rows, err = d.query(ctx, d.superuser, v)
		u.Superuser = u.Superuser || len(rows) > 0 && isTrue(rows[0][""])
	}
	return u, err
}

var errNoHashColumn = errors.New("user_query: the result has no column named password_hash; name one with AS")

var arrayElement = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|[^,{}]+`)

// splitArray returns the elements of a PostgreSQL array or of a comma-separated list.
func splitArray(text string) (elements []any) {
	for _, element := range arrayElement.FindAllString(text, -1) {
		if plain, err := strconv.Unquote(element); err == nil && element[0] == '"' {
			elements = append(elements, plain)
		} else if element != "NULL" {
			elements = append(elements, strings.TrimSpace(element))
		}
	}
	return elements
}

// hashOf converts the hash in a row to a PasswordHash. It returns "" if the user has no password.
func (d *database) hashOf(row sqlRow) (users.PasswordHash, error) {
	column := slices.IndexFunc(hashColumns, func(name string) bool { _, ok := row[name]; return ok })
	if column < 0 {
		return "", errNoHashColumn
	}
	text := strings.TrimSpace(row[hashColumns[column]])
	fields := strings.Split(text, "$")
	var hash users.PasswordHash
	switch {
	case text == "", text[0] == '!': // Django marks an account without a password with !
		return "", nil
	case d.o.SaltEncoding == "utf-8" && len(fields) == 5 && (fields[0] == "PBKDF2" || strings.HasPrefix(fields[1], "pbkdf2-")):
		hash = users.JoinHash(strings.Join(fields[:3], "$"), fields[3], fields[4])
	case !users.IsHexHash(text): // the hash names its algorithm
		hash = users.ConvertFrameworkHash(text)
	case d.o.PasswordHash == "auto":
		return "", errors.New("the hash does not name its algorithm; set access.postgresql.password_hash")
	case strings.HasPrefix(d.o.PasswordHash, "pbkdf2-"):
		hash = users.ConvertHexHash(d.o.PasswordHash+":"+strconv.Itoa(d.o.Iterations), row["salt"], text)
	default:
		hash = users.ConvertHexHash(d.o.PasswordHash+":"+d.o.SaltPosition, row["salt"], text)
	}
	return hash, hash.Check()
}

// hashColumns lists the names under which a row can have its hash; see sqlRow.
var hashColumns = []string{"password_hash", "password", ""}
