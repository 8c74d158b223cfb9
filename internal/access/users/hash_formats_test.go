package users

import (
	"errors"
	"strings"
	"testing"
)

// importUser imports the user anna from CSV, and reads it back from the password file.
func importUser(t *testing.T, text, hexHash string) (*User, error) {
	b, err := ReadBatch(t.Context(), strings.NewReader(text), ImportOptions{Mode: ImportCreate, HexHash: hexHash})
	if err != nil {
		return nil, err
	}
	f := userFile("")
	err = b.Apply(f)
	return userFile(f.Changes()).Find("anna"), err
}

func TestUnusableHashes(t *testing.T) {
	for _, text := range []string{
		"bcrypt_sha256$$2b$04$0RdHXLQLKl9Z8mfdoHVtY.6VLV5Jb4NFlqBNp37RZyYOEZU7Mw3.6",
		"md5$6XL0thslj4cVPVqVfzlzSi$3ae7a2cf42680695e978376304df1882",
		"$bcrypt-sha256$v=2,t=2b,r=4$ca7shhq8lbAW/8O.tUfbru$ly4elOoCM/yyhtzjuNXmNzx6hwSzrJO",
		"$6$PGliF6v8V.B6q9s1$.3hYSrM74w72AH0cotjKjHxcwZD9lcOMRsIjQZ9rLtBghJXK4om0E3G4gK8uiigDe2bVMuIOlskWQle8Z4l2n.",
		"{noop}sesame",
	} {
		err := ConvertFrameworkHash(text).Check()
		if !errors.Is(err, errHashFormat) {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, method := range []string{"scrypt:1000:8:1", "scrypt:2097152:8:1", "scrypt:4611686018427387904:8:1", "scrypt:16:0:1", "pbkdf2:sha256:0"} {
		if ConvertFrameworkHash(method+"$salt$"+strings.Repeat("ab", 32)).Check() == nil {
			t.Errorf("%s is accepted", method)
		}
	}
}

// Python's hashlib computed the sums.
func TestImportOfEMQXUsers(t *testing.T) {
	for format, sum := range map[string]string{
		"sha256:prefix":      "7a96018957519a51986d9426bb499e5ad3b2e03b342af41e6205a68b29dc6912",
		"sha256:suffix":      "a38fe59e3d040d478a79b89d1cd3648f7fca9d8ea2a115ae72998258cdc6ef94",
		"sha512:disable":     "bb947e9c96a5620c696bd175a1b28eea6337fa8ca6c3dd19efb65e2cb1a4dfee0256cc87c21589354f1a9f5887af5d23ce05d72a143ae2f1efea9c455bf3d056",
		"pbkdf2-sha256:4096": "76956fa89ee8eb0a90ab800784bfa39c53d3b5d677cd932315b7ef7f6af07956",
	} {
		text := "user_id,password_hash,salt,is_superuser\nanna," + sum + ",0a1b,true\n"
		u, err := importUser(t, text, format)
		if err != nil || !u.Superuser || !u.Hash.Verify([]byte("sesame")) || u.Hash.Verify([]byte("sesamo")) {
			t.Errorf("%s: %v, %v", format, u, err)
		}
		for _, wrong := range []string{"", "sha256", "sha256:sufix"} {
			_, err = importUser(t, text, wrong)
			if err == nil {
				t.Errorf("the algorithm %q is accepted", wrong)
			}
		}
	}
}
