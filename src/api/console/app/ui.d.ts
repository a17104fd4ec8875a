// Types of ui.js.

import type { Live, Problem } from './api.js';
import type { View } from './vendor/preact-htm.js';

export type Column<Row> = [heading: string, cell: (row: Row) => unknown, className?: string];

export function Time(props: { at?: number | null }): View;
export function withCode(text?: string | null): (View | string)[];
export function Failure(props: { problem?: Problem }): View | undefined;
export function Warnings(props: { of: string[] }): View[];
export function Loading(props: { of: string }): View;
export function Answer<T>(props: { of: Live<T>; what: string; children: (data: T) => unknown }): View;
export function Command(props: { text: string; children?: unknown }): View;
export function Table<Row>(props: { of: string; columns: Column<Row>[]; rows: Row[]; id?: (row: Row) => unknown; stacked?: boolean }): View;
export function State(props: { is: string; children?: unknown }): View;
export function Bar(props: { part: number; of: number; what: string }): View;
