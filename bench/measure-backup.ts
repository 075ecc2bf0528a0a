export const measureBackup = async () => [];
