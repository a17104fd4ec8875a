// The status as the overview receives it.

import type * as Api from './schemas.js';

/** Whether pulls and pushes work. */
export type Effect = Pick<Api.Condition, 'pulls' | 'pushes'>;

/** The schema allows null conditions and effects for the CLI, which also reads the status of older releases. */
export type Status = Api.Status & Effect & {
  conditions: Api.Condition[];
  /** Set by the console if the last request failed, so that this status is an old one. */
  isOutdated?: boolean;
};
