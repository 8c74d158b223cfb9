package adminauth

// Role is a permission level of the admin API. Each role includes the permissions of the lower
// roles.
type Role uint8

// The roles, from least to most privileged.
const (
	Anyone   Role = iota // unauthenticated; may only log in
	Viewer               // may read
	Operator             // may also disconnect, pause, purge and redrive
	Admin                // may also create, change and delete
)

var roleNames = [...]string{Anyone: "anyone", Viewer: "viewer", Operator: "operator", Admin: "admin"}

func (r Role) String() string { return roleNames[r] }
