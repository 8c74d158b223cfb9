// The signed-in user and role. Views hide the actions that the role does not permit.
import { useData } from './data'

export type Role = 'viewer' | 'operator' | 'admin'

export interface Me {
  name: string
  role: Role
  by: 'token' | 'login' | 'local'
}

const ranks: Role[] = ['viewer', 'operator', 'admin']

export function useHasRole(): (role: Role) => boolean {
  const { data } = useData<Me>('me')
  return (role) => data !== undefined && ranks.indexOf(data.role) >= ranks.indexOf(role)
}
