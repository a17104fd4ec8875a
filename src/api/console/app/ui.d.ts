// Types of ui.js.

import type { Live, Problem } from './api.js';
import type { View } from './vendor/preact-htm.js';

/** The values of a form, by field name. */
export type Fields = Record<string, string>;
export type Column<Row> = [heading: string, cell: (row: Row) => unknown, className?: string];

export function Time(props: { at?: number | null }): View;
export function withCode(text?: string | null): (View | string)[];
export function Failure(props: { problem?: Problem }): View | undefined;
export function Loading(props: { of: string }): View;
export function Answer<T>(props: { of: Live<T>; what: string; children: (data: T) => unknown }): View;
export function Command(props: { text: string; children?: unknown }): View;
export function Table<Row>(props: { of: string; columns: Column<Row>[]; rows: Row[]; id?: (row: Row) => unknown; stacked?: boolean }): View;
export function State(props: { is: string; children?: unknown }): View;
export function Bar(props: { part: number; of: number; what: string }): View;
export function Action(props: {
  label: string;
  submitLabel?: string;
  title?: string;
  command?: string | ((fields: Fields) => string);
  /** A word that the user must type to confirm. */
  typed?: string | ((fields: Fields) => string | undefined);
  opened?: () => void;
  /** Enables the submit button only while it returns true. */
  ready?: (fields: Fields) => boolean;
  /**
   * `isOpen` returns false once the user has closed the dialog. After a `CONSENT_REQUIRED` error, the dialog asks for consent, and
   * then sets `fields.consent`.
   */
  run: (fields: Fields, isOpen: () => boolean) => Promise<View | null>;
  done?: () => void;
  danger?: boolean;
  children?: unknown;
}): View;
