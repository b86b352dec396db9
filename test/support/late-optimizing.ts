/**
 * Makes V8 optimize only the hottest code. Most processes of tests end before optimized code pays
 * for its compilation, which would take a third of their processor time.
 */
export const lateOptimizing = "--invocation-count-for-turbofan=20000";
